//! The `sleep` and `deletion` sections, and the forms that earlier versions of vCluster used for them.

use super::reader::{Reader, field};
use crate::status::Cause;
use crate::tenants::sleep::AutoSleep;
use std::time::Duration;

/// The paths of the sleep settings in one form.
struct SleepForm {
    section: &'static str,
    after_inactivity: &'static str,
    /// True if the time is a number of seconds instead of a duration.
    in_seconds: bool,
    schedule: &'static str,
    wakeup_schedule: &'static str,
    timezone: &'static str,
}

const CURRENT: SleepForm = SleepForm {
    section: "sleep.auto",
    after_inactivity: "sleep.auto.afterInactivity",
    in_seconds: false,
    schedule: "sleep.auto.schedule",
    wakeup_schedule: "sleep.auto.wakeup.schedule",
    timezone: "sleep.auto.timezone",
};
const SLEEP_MODE: SleepForm = SleepForm {
    section: "sleepMode",
    after_inactivity: "sleepMode.autoSleep.afterInactivity",
    in_seconds: false,
    schedule: "sleepMode.autoSleep.schedule",
    wakeup_schedule: "sleepMode.autoWakeup.schedule",
    timezone: "sleepMode.timeZone",
};
const PLATFORM: SleepForm = SleepForm {
    section: "external.platform.autoSleep",
    after_inactivity: "external.platform.autoSleep.afterInactivity",
    in_seconds: true,
    schedule: "external.platform.autoSleep.schedule",
    wakeup_schedule: "external.platform.autoSleep.autoWakeup.schedule",
    timezone: "external.platform.autoSleep.timezone",
};

impl SleepForm {
    fn paths(&self) -> [&'static str; 4] {
        [
            self.after_inactivity,
            self.schedule,
            self.wakeup_schedule,
            self.timezone,
        ]
    }

    /// Translates a path of the current form into this one.
    fn translate(&self, path: &str) -> &'static str {
        let mut pairs = CURRENT.paths().into_iter().zip(self.paths());
        pairs
            .find(|(current, _)| *current == path)
            .map_or(self.section, |(_, own)| own)
    }
}

/// Reads the newest form of the sleep settings that is present. Any other form remains unread, and so is reported.
pub(super) fn sleep(values: &mut Reader) -> AutoSleep {
    let form = if !values.peek(CURRENT.section).is_null() {
        &CURRENT
    } else if values.peek("sleepMode.enabled").as_bool() == Some(true) {
        values.take("sleepMode.enabled");
        &SLEEP_MODE
    } else {
        &PLATFORM
    };

    let sleep = AutoSleep {
        after_inactivity: if form.in_seconds {
            values.seconds(form.after_inactivity)
        } else {
            values.duration(form.after_inactivity)
        },
        schedule: values.string(form.schedule),
        wakeup_schedule: values.string(form.wakeup_schedule),
        timezone: values.string(form.timezone),
    };

    let errors = sleep.validate();
    if errors.is_empty() {
        return sleep;
    }
    values.errors.extend(errors.into_iter().map(|error| Cause {
        field: field(form.translate(&error.field)),
        ..error
    }));
    AutoSleep::default()
}

/// Reads the time without activity after which the tenant cluster is deleted.
pub(super) fn delete_after(values: &mut Reader) -> Option<Duration> {
    if values.peek("deletion.auto").is_null() {
        values.seconds("external.platform.autoDelete.afterInactivity")
    } else {
        values.duration("deletion.auto.afterInactivity")
    }
}
