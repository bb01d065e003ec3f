//! Dashboards, alerts, usage reports and notifications while regions fail.

mod audit_sinks;
mod collector;
mod monitoring;
mod usage;
mod webhooks;
