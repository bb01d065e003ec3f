//! Adds the Kubernetes events of a region to those of the management group.

use hanse_api::event::Event;
use hanse_api::kinds::CLUSTERS;

/// Annotation of an event: the UID and the count of the regional event that was last added to it.
const ANNOTATION_COUNTED: &str = "hanse.dev/counted";

/// Returns the management group's `total` with the occurrences of the regional `event` that it lacks, or `None` if it
/// lacks none.
pub(super) fn count(total: Option<Event>, mut event: Event) -> Option<Event> {
    // Both registries report the health of hosts.
    if event.involved_object.kind == CLUSTERS.kind {
        return None;
    }

    let mark = format!("{} {}", event.metadata.uid, event.count);
    if let Some(total) = total.filter(|total| total.involved_object == event.involved_object) {
        let last_mark = total.metadata.annotations.get(ANNOTATION_COUNTED);
        if last_mark == Some(&mark) {
            return None;
        }

        let counted = last_mark.and_then(|text| text.strip_prefix(event.metadata.uid.as_str())?.trim().parse().ok());
        let added = event.count.saturating_sub(counted.unwrap_or(0));
        event.repeat(total, added);
    }

    event.metadata.annotations.insert(ANNOTATION_COUNTED.to_owned(), mark);
    Some(event)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn event(uid: &str, count: u32) -> Event {
        let event = json!({ "metadata": { "uid": uid }, "involvedObject": {}, "count": count });
        hanse_api::json::decode(&event).unwrap()
    }

    #[test]
    fn each_occurrence_is_counted_once() {
        let mut total = event("a", 5);
        for (uid, occurrences, expected) in [("b", 1, 6), ("b", 3, 8), ("c", 1, 9)] {
            total = count(Some(total), event(uid, occurrences)).unwrap();
            assert_eq!(total.count, expected);
            assert!(count(Some(total.clone()), event(uid, occurrences)).is_none());
        }
    }
}
