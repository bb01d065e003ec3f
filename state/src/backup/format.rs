//! The backup file format: a magic string followed by length-prefixed frames. The last frame has a checksum of
//! everything before it, so the contents cannot be trusted until the end is reached. See [`verify`].

use super::{BackupError, SpaceSummary, SpaceTotals, Summary};
use crate::keys::{GroupId, KeySpace};
use crate::mvcc::space::DROPPED_FENCE;
use crate::pb::backup::{Frame, Group, Header, Rows, Space, SpaceEnd, Trailer, frame};
use aws_lc_rs::digest::{Context, SHA256};
use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message as _;
use std::io::Read;

/// Magic string at the start of an unencrypted backup.
pub const MAGIC: &[u8; 8] = b"hansebk1";
/// Maximum frame size in bytes. It fits a full chunk of rows plus one row of the maximum request size.
pub const MAX_FRAME_SIZE: usize = 4 << 20;

/// Running checksum of a file.
struct Checksum {
    digest: Context,
    frames: u64,
}

impl Checksum {
    fn new() -> Self {
        let mut digest = Context::new(&SHA256);
        digest.update(MAGIC);
        Self { digest, frames: 0 }
    }

    fn add(&mut self, length: [u8; 4], frame: &[u8]) {
        self.digest.update(&length);
        self.digest.update(frame);
        self.frames += 1;
    }

    fn trailer(&self) -> Trailer {
        Trailer {
            frames: self.frames,
            sha256: Bytes::copy_from_slice(self.digest.clone().finish().as_ref()),
        }
    }
}

/// Encodes a backup file, frame by frame.
pub(super) struct FrameEncoder {
    checksum: Checksum,
    magic_written: bool,
}

impl FrameEncoder {
    pub(super) fn new() -> Self {
        Self {
            checksum: Checksum::new(),
            magic_written: false,
        }
    }

    pub(super) fn frame(&mut self, frame: frame::Frame) -> Bytes {
        let is_trailer = matches!(frame, frame::Frame::Trailer(_));
        let body = Frame { frame: Some(frame) }.encode_to_vec();
        let length = u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes();

        let mut out = BytesMut::with_capacity(MAGIC.len() + 4 + body.len());
        if !self.magic_written {
            self.magic_written = true;
            out.put_slice(MAGIC);
        }
        out.put_slice(&length);
        out.put_slice(&body);

        if !is_trailer {
            self.checksum.add(length, &body);
        }
        out.freeze()
    }

    pub(super) fn trailer(&mut self) -> Bytes {
        let trailer = self.checksum.trailer();
        self.frame(frame::Frame::Trailer(trailer))
    }
}

/// An entry of a backup file, as returned by [`BackupReader::next_entry`].
#[derive(Clone, Debug, PartialEq)]
pub enum BackupEntry {
    /// Start of a group.
    Group(Group),
    /// Start of a key space.
    Space(KeySpace, Space),
    /// Rows of the current key space.
    Rows(Rows),
    /// End of the current key space. Its rows have been verified against their hash.
    SpaceEnd(SpaceSummary),
}

/// Position of the reader in the file's structure.
enum ReaderState {
    Start,
    Group(GroupId),
    Space(OpenSpace),
    End,
}

/// The key space whose rows are being read.
struct OpenSpace {
    group: GroupId,
    space: KeySpace,
    dropped: bool,
    closed: bool,
    totals: SpaceTotals,
    last_key: Option<Bytes>,
}

/// Reads and verifies a backup. The file is known to be intact only after its end has been reached.
pub struct BackupReader<R> {
    input: R,
    checksum: Checksum,
    header: Header,
    state: ReaderState,
}

impl<R> std::fmt::Debug for BackupReader<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupReader")
            .field("header", &self.header)
            .finish_non_exhaustive()
    }
}

fn damaged(detail: impl Into<String>) -> BackupError {
    BackupError::Damaged(detail.into())
}

impl<R: Read> BackupReader<R> {
    /// Reads the header of a backup that is unencrypted or has been decrypted by [`super::open`].
    ///
    /// # Errors
    ///
    /// Returns an error if the input is not a backup, is damaged, or has an unsupported format.
    pub fn new(input: R) -> Result<Self, BackupError> {
        let mut this = Self {
            input,
            checksum: Checksum::new(),
            header: Header::default(),
            state: ReaderState::Start,
        };

        let mut magic = Vec::new();
        let read = this.input.by_ref().take(MAGIC.len() as u64).read_to_end(&mut magic);
        read.map_err(BackupError::from_read_error)?;
        if magic != MAGIC {
            return Err(BackupError::NotABackup);
        }

        let frame::Frame::Header(header) = this.read_frame()? else {
            return Err(damaged("the first frame is not a header"));
        };
        hanse_base::format::check(header.format).map_err(BackupError::UnsupportedFormat)?;
        this.header = header;
        Ok(this)
    }

    /// Returns the file header.
    pub fn header(&self) -> &Header {
        &self.header
    }

    fn read_frame(&mut self) -> Result<frame::Frame, BackupError> {
        let mut length = [0; 4];
        self.input
            .read_exact(&mut length)
            .map_err(BackupError::from_read_error)?;
        let size = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if size > MAX_FRAME_SIZE {
            return Err(damaged(format!("a frame of {size} bytes exceeds the size limit")));
        }

        let mut body = vec![0; size];
        self.input.read_exact(&mut body).map_err(BackupError::from_read_error)?;
        let body = Bytes::from(body);
        let frame = Frame::decode(body.clone()).ok().and_then(|frame| frame.frame);
        let frame = frame.ok_or_else(|| damaged("a frame cannot be decoded"))?;

        if let frame::Frame::Trailer(trailer) = &frame {
            if *trailer != self.checksum.trailer() {
                return Err(damaged("checksum mismatch"));
            }
        } else {
            self.checksum.add(length, &body);
        }
        Ok(frame)
    }

    /// Returns the next entry, or `None` at the verified end of the file.
    ///
    /// # Errors
    ///
    /// Returns an error if the file is damaged, truncated or unreadable.
    pub fn next_entry(&mut self) -> Result<Option<BackupEntry>, BackupError> {
        if matches!(self.state, ReaderState::End) {
            return Ok(None);
        }

        let frame = self.read_frame()?;
        let state = std::mem::replace(&mut self.state, ReaderState::End);
        let (state, entry) = match (state, frame) {
            (ReaderState::Start | ReaderState::Group(_), frame::Frame::Group(group)) => (
                ReaderState::Group(GroupId(group.group)),
                Some(BackupEntry::Group(group)),
            ),
            (ReaderState::Group(group), frame::Frame::Space(header)) => begin_space(group, header)?,
            (ReaderState::Space(mut open), frame::Frame::Rows(rows)) => {
                add_rows(&mut open.totals, &mut open.last_key, &rows)?;
                (ReaderState::Space(open), Some(BackupEntry::Rows(rows)))
            }
            (ReaderState::Space(open), frame::Frame::SpaceEnd(end)) => {
                let summary = finish_space(open, &end)?;
                (ReaderState::Group(summary.group), Some(BackupEntry::SpaceEnd(summary)))
            }
            (ReaderState::Group(_), frame::Frame::Trailer(_)) => {
                self.expect_end()?;
                (ReaderState::End, None)
            }
            _ => return Err(damaged("frames are out of order")),
        };

        self.state = state;
        Ok(entry)
    }

    fn expect_end(&mut self) -> Result<(), BackupError> {
        match self.input.read(&mut [0]).map_err(BackupError::from_read_error)? {
            0 => Ok(()),
            _ => Err(damaged("unexpected data after the last frame")),
        }
    }
}

fn begin_space(group: GroupId, header: Space) -> Result<(ReaderState, Option<BackupEntry>), BackupError> {
    let space = KeySpace::from_tenant(&header.tenant).map_err(|error| damaged(error.to_string()))?;
    if space.check_group(group).is_err() {
        return Err(damaged("a key space is in the wrong group"));
    }

    let open = OpenSpace {
        group,
        space: space.clone(),
        dropped: header.fence == DROPPED_FENCE,
        closed: header.restore_id != 0,
        totals: SpaceTotals::new(),
        last_key: None,
    };
    Ok((ReaderState::Space(open), Some(BackupEntry::Space(space, header))))
}

fn add_rows(totals: &mut SpaceTotals, last_key: &mut Option<Bytes>, rows: &Rows) -> Result<(), BackupError> {
    for kv in &rows.keys {
        if last_key.as_ref().is_some_and(|last_key| *last_key >= kv.key) || kv.version <= 0 || kv.mod_revision <= 0 {
            return Err(damaged("a key is out of order or has an invalid version"));
        }
        *last_key = Some(kv.key.clone());
        totals.add_key(kv);
    }
    totals.leases += rows.leases.len() as u64;
    Ok(())
}

fn finish_space(open: OpenSpace, end: &SpaceEnd) -> Result<SpaceSummary, BackupError> {
    if *end != open.totals.to_space_end() {
        return Err(damaged("the rows of a key space do not match their hash"));
    }

    Ok(SpaceSummary {
        space: open.space,
        group: open.group,
        dropped: open.dropped,
        closed: open.closed,
        keys: end.keys,
        leases: end.leases,
        bytes: end.bytes,
        hash: end.hash,
    })
}

/// Reads a backup to its end, verifies it and returns its summary.
///
/// # Errors
///
/// Returns an error if the input is not a backup, or is damaged, truncated or unreadable.
pub fn verify(input: impl Read) -> Result<Summary, BackupError> {
    let mut reader = BackupReader::new(input)?;
    let mut summary = Summary {
        header: reader.header().clone(),
        ..Summary::default()
    };
    while let Some(entry) = reader.next_entry()? {
        match entry {
            BackupEntry::Group(group) => summary.groups.push((GroupId(group.group), group.revision)),
            BackupEntry::SpaceEnd(space) => summary.spaces.push(space),
            BackupEntry::Space(..) | BackupEntry::Rows(_) => {}
        }
    }
    Ok(summary)
}
