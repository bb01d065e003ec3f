//! Updates the generated tables of the configuration reference. Usage: `config_docs PAGE`.

use hanse_local::config_reference;
use hanse_server::ServerConfig;
use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    let path = std::env::args_os().nth(1).ok_or("usage: config_docs PAGE")?;
    let page = std::fs::read_to_string(&path)?;
    std::fs::write(&path, config_reference::update::<ServerConfig>(&page)?)?;
    Ok(())
}
