//! Workloads. Both systems receive the same requests.

use super::Plan;
use super::client::{APPLY, ApiRequest, Connection, JSON};
use super::projects::{PROJECTS, create, name, project, revision};
use super::systems::Deployment;
use super::watch;
use crate::measure::{ClientOperation, RunStats, TargetRatios, Window, closed_loop};
use anyhow::{Context as _, Result, ensure};
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use hanse_base::rng::{Rng as _, SeededRng};
use http::{Method, StatusCode};
use std::collections::HashMap;

/// Maximum number of clients in the list workloads, because each list keeps a server busy for a long time.
const MAX_LIST_CLIENTS: usize = 4;
/// Number of concurrent creates while preloading.
const PRELOAD_CONCURRENCY: usize = 32;
/// Page size of a paginated list, as used by `kubectl`.
const PAGE_SIZE: usize = 500;
/// Target of the watch workload. Its rate is fixed, so the cost per event is compared.
const WATCH_AIM: TargetRatios = TargetRatios {
    throughput: None,
    p99: Some(1.0),
    cpu: Some(0.5),
    memory: Some(0.5),
};

/// The operation that a workload performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiOperation {
    /// Get the latest version of one object.
    Get,
    /// List all objects in one response.
    List,
    /// List all objects in pages of 500. The whole list counts as one operation.
    PaginatedList,
    /// PUT with the resource version that the client has cached.
    Update,
    /// Server-side apply that changes a field.
    Apply,
    /// Watch all objects while they are written at a fixed rate. Throughput is in events per second.
    Watch,
    /// POST of a new object.
    Create,
}

/// A workload, which becomes one row of the report.
#[derive(Clone, Debug)]
pub struct Workload {
    /// Title of the row.
    pub title: String,
    /// The operation performed.
    pub operation: ApiOperation,
    /// Number of concurrent clients.
    pub clients: usize,
    /// Hanse's target relative to kube-apiserver.
    pub aim: TargetRatios,
}

/// Formats a number with thousands separators.
fn with_separators(number: usize) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", with_separators(number / 1000), number % 1000),
    }
}

/// Returns the target of a workload that runs as fast as it can: a multiple of the throughput, with half the memory.
const fn aim(operation: ApiOperation) -> TargetRatios {
    let throughput = match operation {
        ApiOperation::Get => 7.0,
        ApiOperation::Create | ApiOperation::Update | ApiOperation::Apply => 4.0,
        ApiOperation::List | ApiOperation::PaginatedList | ApiOperation::Watch => 2.0,
    };
    TargetRatios {
        throughput: Some(throughput),
        p99: None,
        cpu: None,
        memory: Some(0.5),
    }
}

/// Returns all workloads of a plan. The create workload runs last, so that the others see the same number of objects in
/// both systems.
pub fn works(plan: &Plan) -> Vec<Workload> {
    let workload = |what: String, operation, clients: usize| {
        let client = if clients == 1 { "client" } else { "clients" };
        Workload {
            title: format!("{what}, {clients} {client}"),
            operation,
            clients,
            aim: aim(operation),
        }
    };

    let watch = Workload {
        title: format!("{} watchers, {}/s", with_separators(plan.watchers), plan.rate),
        operation: ApiOperation::Watch,
        clients: plan.watchers,
        aim: WATCH_AIM,
    };

    let clients = plan.clients;
    let listers = plan.clients.min(MAX_LIST_CLIENTS);
    let objects = with_separators(plan.objects);
    vec![
        workload("get".into(), ApiOperation::Get, clients),
        workload(format!("list of {objects}"), ApiOperation::List, listers),
        workload(
            format!("list of {objects} by {PAGE_SIZE}"),
            ApiOperation::PaginatedList,
            listers,
        ),
        workload("update".into(), ApiOperation::Update, clients),
        workload("server-side apply".into(), ApiOperation::Apply, clients),
        watch,
        workload("create".into(), ApiOperation::Create, clients),
    ]
}

/// Preloads the objects that all workloads use.
pub(super) async fn preload(deployment: &Deployment, plan: &Plan) -> Result<()> {
    let connections = deployment.connections(PRELOAD_CONCURRENCY).await?;
    let creates = (0..plan.objects).map(|number| {
        let mut connection = connections[number % connections.len()].clone();
        async move {
            let (code, body) = connection.send_raw(create(&name(number))).await?;
            let already_exists = number == 0 && code == StatusCode::CONFLICT;
            ensure!(
                already_exists || code.is_success(),
                "{code}: {}",
                String::from_utf8_lossy(&body)
            );
            Ok(())
        }
    });
    let creates = iter(creates).buffer_unordered(PRELOAD_CONCURRENCY);
    creates
        .try_for_each(|_| async { Ok(()) })
        .await
        .context("preload the data")
}

/// State of one benchmark client.
struct Client {
    number: usize,
    connection: Connection,
    rng: SeededRng,
    /// Resource versions of its objects, as in a controller's cache.
    revisions: HashMap<usize, String>,
    sent: usize,
}

/// Request generator of a workload.
struct RequestGenerator {
    operation: ApiOperation,
    clients: usize,
    objects: usize,
}

impl Workload {
    /// Runs the workload once against one deployment.
    pub(super) async fn run(&self, deployment: &Deployment, plan: &Plan, window: Window) -> Result<RunStats> {
        if self.operation == ApiOperation::Watch {
            return watch::run(deployment, plan, window).await;
        }

        let connections = deployment.connections(self.clients).await?;
        let client = |number: usize| Client {
            number,
            connection: connections[number % connections.len()].clone(),
            rng: SeededRng::new(number as u64 + 1),
            revisions: HashMap::new(),
            sent: 0,
        };
        let clients: Vec<Client> = (0..self.clients).map(client).collect();

        let requests = RequestGenerator {
            operation: self.operation,
            clients: self.clients,
            objects: plan.objects,
        };
        closed_loop(&deployment.pids(), clients, window, requests).await
    }
}

impl ClientOperation<Client> for RequestGenerator {
    type Error = String;

    async fn execute(&self, client: &mut Client) -> Result<(), String> {
        client.sent += 1;
        self.try_execute(client).await.map_err(|error| format!("{error:#}"))
    }
}

impl RequestGenerator {
    async fn try_execute(&self, client: &mut Client) -> Result<()> {
        match self.operation {
            ApiOperation::Get => {
                let path = format!("{PROJECTS}/{}", name(random_below(self.objects, &client.rng)));
                client.connection.send(ApiRequest::get(path)).await.map(|_| ())
            }
            ApiOperation::List => self.list(client).await,
            ApiOperation::PaginatedList => self.paginated_list(client).await,
            ApiOperation::Update => self.update(client).await,
            ApiOperation::Apply => self.apply(client).await,
            ApiOperation::Create => {
                let name = format!("made-{}-{}", client.number, client.sent);
                client.connection.send(create(&name)).await.map(|_| ())
            }
            ApiOperation::Watch => anyhow::bail!("the watch workload is not a closed loop"),
        }
    }

    async fn list(&self, client: &mut Client) -> Result<()> {
        let body = client.connection.send(ApiRequest::get(PROJECTS.to_owned())).await?;
        self.check_count(count_objects(&body)?)
    }

    async fn paginated_list(&self, client: &mut Client) -> Result<()> {
        let mut found = 0;
        let mut token = String::new();
        loop {
            let mut path = format!("{PROJECTS}?limit={PAGE_SIZE}");
            if !token.is_empty() {
                path.push_str(&format!("&continue={}", token.replace('+', "%2B")));
            }
            let body = client.connection.send(ApiRequest::get(path)).await?;
            found += count_objects(&body)?;
            match continue_token(&body)? {
                Some(next) => token = next,
                None => return self.check_count(found),
            }
        }
    }

    fn check_count(&self, found: usize) -> Result<()> {
        ensure!(found == self.objects, "{found} objects instead of {}", self.objects);
        Ok(())
    }

    /// Picks one of the objects that only this client modifies.
    fn owned_object(&self, client: &Client) -> usize {
        let share = (self.objects / self.clients).max(1);
        (client.number * share + random_below(share, &client.rng)) % self.objects
    }

    async fn update(&self, client: &mut Client) -> Result<()> {
        let number = self.owned_object(client);
        let name = name(number);

        let cached = match client.revisions.remove(&number) {
            Some(cached) => cached,
            None => {
                let path = format!("{PROJECTS}/{name}");
                revision(&client.connection.send(ApiRequest::get(path)).await?)?
            }
        };

        let display = format!("update {}", client.sent);
        let call = ApiRequest {
            method: Method::PUT,
            path: format!("{PROJECTS}/{name}?fieldManager=bench"),
            content_type: JSON,
            body: project(&name, &display, Some(&cached)),
        };
        let response = client.connection.send(call).await?;
        client.revisions.insert(number, revision(&response)?);
        Ok(())
    }

    async fn apply(&self, client: &mut Client) -> Result<()> {
        let name = name(self.owned_object(client));
        let call = ApiRequest {
            method: Method::PATCH,
            path: format!("{PROJECTS}/{name}?fieldManager=applier&force=true"),
            content_type: APPLY,
            body: project(&name, &format!("apply {}", client.sent), None),
        };
        client.connection.send(call).await.map(|_| ())
    }
}

fn random_below(count: usize, rng: &SeededRng) -> usize {
    ((rng.unit() * count as f64) as usize).min(count.saturating_sub(1))
}

/// Counts the objects in a list by text search. Parsing would take CPU time away from the servers.
fn count_objects(body: &[u8]) -> Result<usize> {
    let text = std::str::from_utf8(body).context("the list is not UTF-8")?;
    Ok(text.matches(r#""uid":""#).count())
}

/// Extracts a list's continue token.
fn continue_token(body: &[u8]) -> Result<Option<String>> {
    let text = std::str::from_utf8(body).context("the list is not UTF-8")?;
    let token = text
        .split_once(r#""continue":""#)
        .and_then(|(_, rest)| rest.split_once('"'));
    Ok(token
        .map(|(token, _)| token.to_owned())
        .filter(|token| !token.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_scanned_as_text() {
        let managed = r#"{"f:uid":{},"k:{\"uid\":\"1\"}":{}}"#;
        let item = format!(r#"{{"metadata":{{"name":"a","uid":"1","managedFields":[{{"fieldsV1":{managed}}}]}}}}"#);
        let list = format!(r#"{{"items":[{item},{item}],"metadata":{{"continue":"x+y=","resourceVersion":"7"}}}}"#);
        assert_eq!(count_objects(list.as_bytes()).unwrap(), 2);
        assert_eq!(continue_token(list.as_bytes()).unwrap().as_deref(), Some("x+y="));
        assert_eq!(revision(list.as_bytes()).unwrap(), "7");
        let last = list.replace("x+y=", "");
        assert_eq!(continue_token(last.as_bytes()).unwrap(), None);
        assert_eq!(continue_token(b"{}").unwrap(), None);
    }

    #[test]
    fn clients_modify_disjoint_objects() {
        let plan = Plan {
            clients: 7,
            objects: 100,
            ..Plan::default()
        };
        let share = plan.objects / plan.clients;
        let mut seen = vec![None; plan.objects];
        for number in 0..plan.clients {
            let rng = SeededRng::new(number as u64 + 1);
            for _ in 0..1000 {
                let owned_object = number * share + random_below(share, &rng);
                assert!(seen[owned_object].replace(number).is_none_or(|owner| owner == number));
            }
        }
        assert!(seen.iter().filter(|owner| owner.is_some()).count() > plan.objects / 2);
    }

    #[test]
    fn titles_include_the_counts() {
        let titles: Vec<String> = works(&Plan::default())
            .into_iter()
            .map(|workload| workload.title)
            .collect();
        assert!(
            titles.contains(&"list of 10,000 by 500, 4 clients".to_owned()),
            "{titles:?}"
        );
        assert!(titles.contains(&"1,000 watchers, 20/s".to_owned()), "{titles:?}");
    }
}
