//! The configuration of a server, for tests.

use hanse_server::ServerConfig;

const BASE: &str = r#"
    name = "eu-1"
    id = 4
    region = "eu"
    data_dir = "/data"
    tls = { ca = "/a", ca_key = "/b", cert = "/c", key = "/d", seal_key = "/e" }
"#;

/// Returns a configuration in region `eu`. `rest` is TOML with its listeners and members, and may replace other keys.
pub(super) fn server_config(rest: &str) -> ServerConfig {
    let mut table: toml::Table = toml::from_str(BASE).unwrap();
    table.extend(toml::from_str::<toml::Table>(rest).unwrap());
    table.try_into().unwrap()
}
