//! Writes of ConfigMaps, to the management API or to a tenant cluster: unique objects, and registers.

use super::context::Context;
use super::endpoint::{Call, Endpoint, config_map};
use crate::history::{Action, Outcome};
use http::Method;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Interval between the writes of unique objects through one gateway.
pub(super) const WRITE_INTERVAL: Duration = Duration::from_millis(400);
/// Number of first objects that each writer never deletes.
const PERMANENT_OBJECTS: usize = 10;
/// Number of recent objects that each writer keeps. It deletes older ones, which also shows that they were not lost.
const RECENT_OBJECTS: usize = 60;
/// Pause of a register's client after each write and read.
const REGISTER_INTERVAL: Duration = Duration::from_millis(800);
/// Time for which one register is used. It bounds the search for a linearization.
const REGISTER_LIFETIME: Duration = Duration::from_secs(120);

/// Creates an object with a new name. Returns the name and the outcome.
pub(super) async fn create(context: &Context, endpoint: &Endpoint, workload: &str) -> (String, Outcome) {
    let number = context.unique_number();
    let name = format!("object-{number}");
    let call = Call::with_body(Method::POST, endpoint.config_maps(), config_map(&name, number));
    let outcome = endpoint.record(workload, Action::Create(name.clone()), call).await;
    (name, outcome)
}

/// Deletes `old`, or without it creates an object. Returns the name of the object if it may exist afterwards.
async fn write(
    context: Arc<Context>,
    endpoint: Endpoint,
    workload: &'static str,
    old: Option<String>,
) -> Option<String> {
    let Some(name) = old else {
        let (name, outcome) = create(&context, &endpoint, workload).await;
        return outcome.may_have_effect().then_some(name);
    };
    let call = Call::delete(format!("{}/{name}", endpoint.config_maps()));
    let outcome = endpoint.record(workload, Action::Delete(name.clone()), call).await;
    (!matches!(outcome, Outcome::Ok { .. } | Outcome::NotFound)).then_some(name)
}

/// Creates and deletes unique objects at a fixed rate, so that a request which hangs does not hide a recovery. The
/// request timeout bounds the number of requests in flight.
pub(super) async fn unique_objects(
    context: Arc<Context>,
    endpoint: Endpoint,
    workload: &'static str,
    offset: Duration,
) {
    let mut in_flight = JoinSet::new();
    let mut objects = VecDeque::new();
    let mut permanent = 0;
    let mut pause = offset;
    while context.pause(pause).await {
        pause = WRITE_INTERVAL;

        while let Some(finished) = in_flight.try_join_next() {
            match finished {
                Ok(Some(_)) if permanent < PERMANENT_OBJECTS => permanent += 1,
                Ok(Some(name)) => objects.push_back(name),
                Ok(None) => {}
                Err(error) => std::panic::resume_unwind(Box::new(error)),
            }
        }

        let old = if objects.len() > RECENT_OBJECTS {
            objects.pop_front()
        } else {
            None
        };
        in_flight.spawn(write(Arc::clone(&context), endpoint.clone(), workload, old));
    }
    in_flight.join_all().await;
}

/// Runs one client of the current register. It reads directly after each write, through a random region, which is when
/// a stale read is most likely. Its next write is usually a compare-and-swap of what it read.
pub(super) async fn register(context: Arc<Context>, endpoints: Vec<Endpoint>) {
    let mut last_read: Option<(String, i64)> = None;
    while context.pause(REGISTER_INTERVAL).await {
        if let Some((name, revision)) = last_read.take() {
            let value = context.unique_number();
            let expected = (revision == 0 || !value.is_multiple_of(3)).then_some(revision);
            write_register(context.pick(&endpoints), name, value, expected).await;
        }
        let name = format!(
            "register-{}",
            context.recorder.now().as_secs() / REGISTER_LIFETIME.as_secs()
        );
        let endpoint = context.pick(&endpoints);
        let call = Call::get(format!("{}/{name}", endpoint.config_maps()));
        last_read = match endpoint.record("register", Action::Read(name.clone()), call).await {
            Outcome::Ok { revision, .. } => Some((name, revision)),
            Outcome::NotFound => Some((name, 0)),
            Outcome::Rejected | Outcome::Stale | Outcome::Failed | Outcome::Indeterminate => None,
        };
    }
}

async fn write_register(endpoint: &Endpoint, name: String, value: u64, expected: Option<i64>) {
    let path = endpoint.config_maps();
    let mut object = config_map(&name, value);
    if let Some(revision @ 1..) = expected {
        object["metadata"]["resourceVersion"] = revision.to_string().into();
    }
    let call = match expected {
        Some(0) => Call::with_body(Method::POST, path, object),
        Some(_) | None => Call::with_body(Method::PUT, format!("{path}/{name}"), object),
    };
    endpoint
        .record("register", Action::Write { name, value, expected }, call)
        .await;
}
