//! The version of all stored and wire formats (docs/design/servers.md#upgrades).
//!
//! Data directories, backups and the greetings of peers carry it. A build refuses any other version before it reads or
//! changes anything else. Changes that a rolling upgrade must survive use the store's feature levels instead.

/// Format version of this build. Raise it to refuse the data and the processes of all earlier builds.
pub const VERSION: u32 = 8;
/// Name of the file that holds the version of a data directory.
pub const MARKER_FILE: &str = "format";

/// Error for data or a peer with another format version. Its message continues a phrase such as "the file is from".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OtherFormat {
    /// There is no valid version.
    #[error("an older build of Hanse (it has no format version, and this build needs {VERSION})")]
    Unmarked,
    /// The version is lower than [`VERSION`].
    #[error("an older build of Hanse (it has format version {0}, and this build needs {VERSION})")]
    Older(u32),
    /// The version is higher than [`VERSION`].
    #[error("a newer build of Hanse (it has format version {0}, and this build needs {VERSION})")]
    Newer(u32),
}

/// Checks a format version. As in protobuf, 0 stands for a missing one.
///
/// # Errors
///
/// Returns an error unless `found` is [`VERSION`].
pub const fn check(found: u32) -> Result<(), OtherFormat> {
    match found {
        VERSION => Ok(()),
        0 => Err(OtherFormat::Unmarked),
        _ if found < VERSION => Err(OtherFormat::Older(found)),
        _ => Err(OtherFormat::Newer(found)),
    }
}

/// Checks a format version in decimal, such as the content of a [`MARKER_FILE`].
///
/// # Errors
///
/// Returns an error unless `text` is [`VERSION`].
pub fn check_text(text: Option<&str>) -> Result<(), OtherFormat> {
    let found = text.and_then(|text| text.trim().parse().ok());
    check(found.ok_or(OtherFormat::Unmarked)?)
}

/// Returns the content of this build's [`MARKER_FILE`].
pub fn marker() -> String {
    format!("{VERSION}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_version_is_accepted() {
        let newer = (VERSION + 1).to_string();
        for (text, expected) in [
            (Some(marker().as_str()), Ok(())),
            (None, Err(OtherFormat::Unmarked)),
            (Some(""), Err(OtherFormat::Unmarked)),
            (Some("0"), Err(OtherFormat::Unmarked)),
            (Some("1"), Err(OtherFormat::Older(1))),
            (Some(newer.as_str()), Err(OtherFormat::Newer(VERSION + 1))),
        ] {
            assert_eq!(check_text(text), expected, "{text:?}");
        }
    }
}
