//! The systemd units of a node.

use std::fs;
use std::path::Path;

/// Directory of the units.
pub(crate) const UNIT_DIR: &str = "/etc/systemd/system";
/// The unit of `hanse node run`.
pub(crate) const NODE_UNIT: &str = "hanse-node.service";
/// The unit of the kubelet. It has its own name, because packages add drop-ins for kubeadm to `kubelet.service`.
pub(crate) const KUBELET_UNIT: &str = "hanse-kubelet.service";
/// The unit of containerd.
pub(crate) const CONTAINERD_UNIT: &str = "containerd.service";

/// Returns true if systemd manages this machine. A container may see the `/run` of its host, so process 1 counts too.
pub fn is_available() -> bool {
    Path::new("/run/systemd/system").is_dir()
        && fs::read_to_string("/proc/1/comm").is_ok_and(|name| name.trim_end() == "systemd")
}

/// Returns the names and contents of the units. Each command is a program followed by its arguments.
pub(crate) fn units(node: &[String], kubelet: &[String]) -> [(&'static str, String); 2] {
    let node_settings = "# The node's claim was deleted.\nRestartPreventExitStatus=4\nLimitNOFILE=65536\n";
    let kubelet_order =
        format!("Wants=containerd.service\nAfter=containerd.service {NODE_UNIT}\nConflicts=kubelet.service\n");
    [
        (NODE_UNIT, unit("Tunnel of a Hanse node", "", node, node_settings)),
        (
            KUBELET_UNIT,
            unit("Kubelet of a Hanse node", &kubelet_order, kubelet, ""),
        ),
    ]
}

/// Returns the unit of a containerd that has none. Its containers outlive it.
pub(crate) fn containerd_unit(program: &Path) -> String {
    let settings = "Type=notify\nDelegate=yes\nKillMode=process\nLimitNOFILE=1048576\nTasksMax=infinity\n\
                    OOMScoreAdjust=-999\n";
    unit(
        "Container runtime of a Hanse node",
        "",
        &[program.display().to_string()],
        settings,
    )
}

fn unit(description: &str, order: &str, command: &[String], settings: &str) -> String {
    let command = Vec::from_iter(command.iter().map(|word| quote(word))).join(" ");
    format!(
        "[Unit]\nDescription={description}\nWants=network-online.target\nAfter=network-online.target\n{order}\
         StartLimitIntervalSec=0\n\n\
         [Service]\nExecStart={command}\nRestart=always\nRestartSec=2\n{settings}\n\
         [Install]\nWantedBy=multi-user.target\n"
    )
}

/// Quotes `word` as one argument in which systemd expands nothing (systemd.service(5), "Command lines").
fn quote(word: &str) -> String {
    let mut quoted = String::from('"');
    for c in word.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '%' | '$' => quoted.extend([c, c]),
            c if c.is_ascii_control() => quoted.push_str(&format!("\\x{:02x}", u32::from(c))),
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn argument_cannot_add_a_line_or_be_expanded() {
        let kubelet = ["/bin/kubelet", "a b\"\\%h$HOME\nExecStartPre=/bin/false"].map(str::to_owned);
        let [_, (_, unit)] = units(&[], &kubelet);
        let commands = Vec::from_iter(unit.lines().filter(|line| line.starts_with("Exec")));
        let want = r#"ExecStart="/bin/kubelet" "a b\"\\%%h$$HOME\x0aExecStartPre=/bin/false""#;
        assert_eq!(commands, [want]);
    }
}
