//! Dashboards, alerts, usage reports and notifications while regions fail.

mod monitoring;
mod usage;
mod webhooks;
