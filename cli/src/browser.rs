//! Opens pages in the user's browser.

use std::ffi::OsStr;
use std::io::IsTerminal as _;
use std::process::{Command, Stdio};

/// Returns true if the session is interactive and graphical.
pub(crate) fn is_available() -> bool {
    let set = |name: &str| std::env::var_os(name).is_some_and(|v| !v.is_empty());
    let graphical = cfg!(any(target_os = "macos", windows)) || set("DISPLAY") || set("WAYLAND_DISPLAY");
    graphical && std::io::stderr().is_terminal()
}

/// Opens a URL or a file, which other users of the machine can see in the process list. Returns true if a browser was
/// started.
pub(crate) fn open(page: impl AsRef<OsStr>) -> bool {
    let (program, handler) = match std::env::consts::OS {
        "macos" => ("open", None),
        // Unlike `cmd /c start`, this does not interpret the `&` in a URL.
        "windows" => ("rundll32", Some("url.dll,FileProtocolHandler")),
        _ => ("xdg-open", None),
    };
    let mut command = Command::new(program);
    command
        .args(handler)
        .arg(page)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    is_available() && command.spawn().is_ok()
}
