//! Admission webhooks that could not start again after a sleep, because their own pods or nodes need their approval.

use std::collections::BTreeSet;

/// A webhook with `failurePolicy: Fail` that runs inside the tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Webhook {
    /// Kind and name of its configuration.
    pub configuration: String,
    /// True if it is called for a new node.
    pub guards_nodes: bool,
    /// The pods behind its Service.
    pub pods: Vec<WebhookPod>,
}

/// A pod that serves a [`Webhook`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebhookPod {
    /// Name of its node.
    pub node: String,
    /// The webhooks that are called for its replacement, as positions in the list of all webhooks.
    pub guards: Vec<usize>,
}

/// Returns the configurations of the webhooks that wait for themselves, or for each other, once the pods for which
/// `stops` is true are gone. `needs_nodes` means that their replacements need new nodes.
pub(super) fn deadlocked(webhooks: &[Webhook], stops: impl Fn(&WebhookPod) -> bool, needs_nodes: bool) -> Vec<String> {
    let goes_down = |webhook: &Webhook| !webhook.pods.is_empty() && webhook.pods.iter().all(&stops);
    let mut down = BTreeSet::from_iter((0..webhooks.len()).filter(|index| goes_down(&webhooks[*index])));

    if needs_nodes && down.iter().any(|index| webhooks[*index].guards_nodes) {
        // Without a node, none of them starts.
        down.retain(|index| webhooks[*index].guards_nodes);
    } else {
        while let Some(restarted) = down.iter().copied().find(|index| can_start(&webhooks[*index], &down)) {
            down.remove(&restarted);
        }
    }

    let names = BTreeSet::from_iter(down.iter().map(|index| webhooks[*index].configuration.clone()));
    names.into_iter().collect()
}

/// Returns true if one of the pods of `webhook` can be created while the webhooks in `down` fail.
fn can_start(webhook: &Webhook, down: &BTreeSet<usize>) -> bool {
    let is_admitted = |pod: &WebhookPod| pod.guards.iter().all(|guard| !down.contains(guard));
    webhook.pods.iter().any(is_admitted)
}
