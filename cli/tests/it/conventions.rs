//! Tests that the CLI treats kubeconfig files as kubectl does, and honours `HTTPS_PROXY`.

use crate::command_line::server;
use crate::support::{GOOD_KEY, User, finish};
use hanse_testkit::{Run as _, tool};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc;
use std::thread;

/// Runs `kubectl config` with the given `KUBECONFIG`, and returns its output.
fn kubectl_config(files: &str, args: &[&str]) -> String {
    let mut kubectl = Command::new(tool("kubectl"));
    kubectl.env("KUBECONFIG", files).arg("config").args(args).run().unwrap()
}

fn connect(user: &User, files: &str) {
    let run = finish(
        user.command(&["connect", "demo"])
            .env("KUBECONFIG", files)
            .output()
            .unwrap(),
    );
    assert_eq!(run.code, 0, "{run:?}");
}

#[test]
fn connecting_again_keeps_the_namespace_and_the_proxy() {
    let user = User::new();
    let server = server();
    user.log_in(&server);
    let file = user.path("kubeconfig").display().to_string();
    connect(&user, &file);
    kubectl_config(&file, &["set-context", "--current", "--namespace=shop"]);
    kubectl_config(
        &file,
        &["set-cluster", "hanse_demo_default", "--proxy-url=http://proxy:3128"],
    );
    connect(&user, &file);
    let fields = "-o=jsonpath={.contexts[0].context.namespace} {.clusters[0].cluster.proxy-url}";
    assert_eq!(
        kubectl_config(&file, &["view", "--minify", fields]),
        "shop http://proxy:3128"
    );
}

#[test]
fn new_entries_go_to_the_file_that_kubectl_chooses() {
    let server = server();
    for existing in [&[][..], &["b"], &["b", "c"], &["a", "c"]] {
        let user = User::new();
        user.log_in(&server);
        for name in existing {
            user.write(name, "current-context: other\n");
        }
        let paths = ["a", "b", "c"].map(|name| user.path(name));
        let files = std::env::join_paths(&paths).unwrap().into_string().unwrap();
        let containing = |text: &str| {
            let contents = paths
                .iter()
                .map(|path| std::fs::read_to_string(path).unwrap_or_default());
            contents.map(|content| content.contains(text)).collect::<Vec<_>>()
        };
        connect(&user, &files);
        let by_hanse = containing("hanse_demo_default");
        assert_eq!(kubectl_config(&files, &["current-context"]), "hanse_demo_default\n");
        paths.iter().for_each(|path| drop(std::fs::remove_file(path)));
        for name in existing {
            user.write(name, "current-context: other\n");
        }
        kubectl_config(&files, &["set-context", "by-kubectl"]);
        assert_eq!(by_hanse, containing("by-kubectl"), "existing files: {existing:?}");
    }
}

/// Starts an HTTP proxy that tunnels every `CONNECT` to `target`. Returns its URL and the request lines.
fn start_proxy(target: String) -> (String, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, requests) = mpsc::channel();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            sender.send(head[0].clone()).unwrap();
            let server = TcpStream::connect(&target).unwrap();
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            for (from, to) in [(&client, &server), (&server, &client)] {
                let mut from = from.try_clone().unwrap();
                let mut to = to.try_clone().unwrap();
                thread::spawn(move || std::io::copy(&mut from, &mut to));
            }
        }
    });
    (url, requests)
}

#[test]
fn login_goes_through_the_proxy() {
    let user = User::new();
    let server = server();
    let (proxy, requests) = start_proxy(server.url.trim_start_matches("https://").to_owned());
    let key = user.write("key", GOOD_KEY);
    let mut login = user.command(&["login", "https://hanse.invalid", "--insecure", "--access-key-file"]);
    let run = finish(login.arg(key).env("HTTPS_PROXY", proxy).output().unwrap());
    assert_eq!(run.code, 0, "{run:?}");
    assert_eq!(requests.try_recv().unwrap(), "CONNECT hanse.invalid:443 HTTP/1.1");
}
