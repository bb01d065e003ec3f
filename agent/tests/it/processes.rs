//! Tests process records, adoption and cleanup with real processes.

use hanse_agent::process::{self, Process, ProcessExit, ProcessRecord, ProcessSpec, adopt, spawn, stop, stop_records};
use hanse_agent::{files, stop_all};
use hanse_base::clock::SystemClock;
use hanse_base::rng::{Rng, SystemRng};
use hanse_testkit::{TIMEOUT, eventually};
use std::path::{Path, PathBuf};
use std::time::Duration;

const GRACE: Duration = TIMEOUT;

struct Fixture {
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let fixture = Self {
            dir: tempfile::tempdir().unwrap(),
        };
        for dir in [fixture.run(), fixture.log()] {
            files::private_dir(&dir).unwrap();
        }
        fixture
    }

    fn run(&self) -> PathBuf {
        self.dir.path().join("tenants/t/run")
    }

    fn log(&self) -> PathBuf {
        self.dir.path().join("tenants/t/log")
    }

    fn spec(&self, name: &str, script: &str) -> ProcessSpec {
        ProcessSpec {
            name: name.into(),
            program: "/bin/sh".into(),
            args: vec!["-c".into(), script.into()],
            env: vec![("PATH".into(), "/usr/bin:/bin".into()), ("WORD".into(), "hello".into())],
            dir: self.dir.path().to_owned(),
            inputs: String::new(),
            ports: vec![1],
            stop_rank: 0,
            read_only: false,
            connect_ports: Vec::new(),
            pipes_output: false,
        }
    }

    fn spawn(&self, name: &str, script: &str) -> Process {
        spawn(
            &self.spec(name, script),
            None,
            None,
            SystemRng.uuid(),
            &self.run(),
            &self.log(),
        )
        .unwrap()
    }

    fn records(&self) -> Vec<ProcessRecord> {
        process::load_all(&self.run()).unwrap()
    }

    async fn wait_for(&self, file: &str) {
        eventually(file, async || self.dir.path().join(file).exists())
            .await
            .unwrap();
    }
}

/// Counts the live processes that have `mark` in their environment.
fn count_marked(mark: &str) -> usize {
    let has = |pid: &Path| {
        let stat = std::fs::read_to_string(pid.join("stat")).unwrap_or_default();
        let alive = stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'));
        alive && std::fs::read(pid.join("environ")).is_ok_and(|env| String::from_utf8_lossy(&env).contains(mark))
    };
    std::fs::read_dir("/proc")
        .unwrap()
        .filter(|entry| has(&entry.as_ref().unwrap().path()))
        .count()
}

#[tokio::test]
async fn output_is_logged_and_the_environment_is_not_inherited() {
    let fixture = Fixture::new();
    let mut process = fixture.spawn("a", "echo $WORD ${HOME-none}; exit 3");
    assert_eq!(process.wait().await.unwrap(), ProcessExit::Code(3));
    assert_eq!(
        std::fs::read_to_string(fixture.log().join("a.log")).unwrap(),
        "hello none\n"
    );
    assert!(process::load_alive(&fixture.run()).unwrap().is_empty());
    assert!(
        fixture.records().is_empty(),
        "records of exited processes must be removed"
    );
}

#[tokio::test]
async fn process_outlives_its_handle_and_can_be_adopted() {
    let fixture = Fixture::new();
    let first = fixture.spawn("a", "exec sleep 600");
    let record = first.record().clone();
    drop(first);
    let alive = process::load_alive(&fixture.run()).unwrap();
    assert_eq!(alive, std::slice::from_ref(&record));
    assert_eq!(record.spec, fixture.spec("a", "exec sleep 600").digest());
    let mut adopted = adopt(record.clone()).unwrap().unwrap();
    let clock = SystemClock::new();
    let (ended, stopped) = tokio::join!(adopted.wait(), stop(&record, GRACE, &clock));
    assert_eq!(ended.unwrap(), ProcessExit::Unknown);
    stopped.unwrap();
    assert!(adopt(record).unwrap().is_none());
}

#[tokio::test]
async fn record_without_pid_is_resolved_by_its_marker() {
    let fixture = Fixture::new();
    let process = fixture.spawn("a", "sleep 600 & wait");
    let complete = process.record().clone();
    eventually("both processes", async || count_marked(&complete.mark) == 2)
        .await
        .unwrap();
    // Simulate an agent that died between the spawn and the second write of the record.
    let partial = ProcessRecord {
        pid: None,
        start_ticks: None,
        ..complete.clone()
    };
    std::fs::write(fixture.run().join("a.json"), serde_json::to_vec(&partial).unwrap()).unwrap();
    assert_eq!(fixture.records(), std::slice::from_ref(&complete));
    stop(&complete, Duration::ZERO, &SystemClock::new()).await.unwrap();
}

#[tokio::test]
async fn reused_pid_is_never_signalled() {
    let fixture = Fixture::new();
    let unrelated = fixture.spawn("stranger", "exec sleep 600");
    let unrelated_record = unrelated.record().clone();
    let stale_record = ProcessRecord {
        name: "a".into(),
        mark: "other".into(),
        start_ticks: Some(1),
        ..unrelated_record.clone()
    };
    let other_boot = ProcessRecord {
        boot_id: "before".into(),
        mark: "other".into(),
        ..unrelated_record.clone()
    };
    for record in [&stale_record, &other_boot] {
        assert!(!record.is_alive().unwrap());
        stop(record, Duration::ZERO, &SystemClock::new()).await.unwrap();
        assert!(adopt(record.clone()).unwrap().is_none());
    }
    assert!(unrelated_record.is_alive().unwrap());
    stop(&unrelated_record, Duration::ZERO, &SystemClock::new())
        .await
        .unwrap();
    assert!(!unrelated_record.is_alive().unwrap());
}

#[tokio::test]
async fn stop_escalates_from_sigterm_to_sigkill_and_kills_children() {
    let fixture = Fixture::new();
    let graceful = fixture.spawn(
        "polite",
        "trap 'echo bye > polite-bye; exit 0' TERM; touch polite-up; while :; do sleep 0.05; done",
    );
    let ignores_term = fixture.spawn(
        "deaf",
        "trap '' TERM; setsid sleep 600 & touch deaf-up; while :; do sleep 0.05; done",
    );
    fixture.wait_for("polite-up").await;
    fixture.wait_for("deaf-up").await;
    let clock = SystemClock::new();
    stop(graceful.record(), GRACE, &clock).await.unwrap();
    fixture.wait_for("polite-bye").await;
    stop(ignores_term.record(), Duration::from_millis(200), &clock)
        .await
        .unwrap();
    eventually("the processes to end", async || {
        count_marked(&graceful.record().mark) + count_marked(&ignores_term.record().mark) == 0
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn higher_ranks_are_stopped_first() {
    let fixture = Fixture::new();
    let script = |name: &str| {
        format!("trap 'date +%s%N > {name}-end; exit 0' TERM; touch {name}-up; while :; do sleep 0.02; done")
    };
    let mut records = Vec::new();
    for (name, rank) in [("server", 0), ("client", 1)] {
        let spec = ProcessSpec {
            stop_rank: rank,
            ..fixture.spec(name, &script(name))
        };
        records.push(
            spawn(&spec, None, None, SystemRng.uuid(), &fixture.run(), &fixture.log())
                .unwrap()
                .record()
                .clone(),
        );
        fixture.wait_for(&format!("{name}-up")).await;
    }
    stop_records(&fixture.run(), records, GRACE, &SystemClock::new())
        .await
        .unwrap();
    let end = |name: &str| -> u64 {
        std::fs::read_to_string(fixture.dir.path().join(format!("{name}-end")))
            .unwrap()
            .trim()
            .parse()
            .unwrap()
    };
    assert!(end("client") < end("server"));
    assert!(fixture.records().is_empty());
}

#[tokio::test]
async fn stop_all_leaves_no_orphan() {
    let fixture = Fixture::new();
    let marks: Vec<String> = ["a", "b", "c"]
        .iter()
        .map(|name| fixture.spawn(name, "sleep 600 & sleep 600").record().mark.clone())
        .collect();
    eventually("all processes", async || {
        marks.iter().all(|mark| count_marked(mark) == 3)
    })
    .await
    .unwrap();
    assert_eq!(
        stop_all(fixture.dir.path(), Duration::ZERO, &SystemClock::new())
            .await
            .unwrap(),
        3
    );
    eventually("the processes to end", async || {
        marks.iter().all(|mark| count_marked(mark) == 0)
    })
    .await
    .unwrap();
    assert_eq!(
        stop_all(fixture.dir.path(), GRACE, &SystemClock::new()).await.unwrap(),
        0
    );
}

#[tokio::test]
async fn missing_binary_is_reported_and_leaves_no_record() {
    let fixture = Fixture::new();
    let spec = ProcessSpec {
        program: "/no/such/program".into(),
        ..fixture.spec("a", "")
    };
    let error = spawn(&spec, None, None, "m".into(), &fixture.run(), &fixture.log()).unwrap_err();
    assert!(error.to_string().contains("/no/such/program") && !error.retryable());
    assert!(fixture.records().is_empty());
}
