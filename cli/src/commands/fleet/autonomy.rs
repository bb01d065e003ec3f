//! `hanse region end-autonomy`: makes a region that is cut off stop accepting credentials.

use crate::app::App;
use crate::client::management::percent_encode;
use crate::confirm::ConfirmArgs;
use hanse_api::fleet::region::{AutonomyEnd, END_AUTONOMY_PATH};
use hanse_local::error::{Error, Result};

/// Runs `hanse region end-autonomy`.
pub(super) async fn end(app: &App, region: &str, confirm: ConfirmArgs) -> Result<()> {
    let warning = format!(
        "this locks everyone, including you, out of the tenant clusters in region {region} until the partition ends, \
         and cannot be undone"
    );
    confirm.ask(app, &warning, "region", region)?;

    let path = format!("{END_AUTONOMY_PATH}?region={}", percent_encode(region));
    let result: AutonomyEnd = app.management()?.call(path, &serde_json::json!({})).await?;
    if result.unconfirmed.is_empty() {
        return app.output.line(&format!("autonomy of {region} ended"));
    }

    let message = format!(
        "the autonomy of {region} may continue on {}, and has ended on its other servers",
        result.unconfirmed.join(", ")
    );
    let hint = "repeat the command with --server for each of them, or stop them and delete last-quorum.json from their \
                data directories";
    Err(Error::failed(message).with_hint(hint))
}
