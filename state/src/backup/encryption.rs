//! Encryption of backups with a passphrase, in the [age](https://age-encryption.org/v1) format.
//!
//! age derives the key with scrypt and encrypts the contents in authenticated chunks of 64 KiB. Both directions
//! therefore stream, and any modification or truncation is detected. `age --decrypt` yields an unencrypted backup.

use super::BackupError;
use super::format::MAGIC;
use age::secrecy::{ExposeSecret, SecretString};
use age::stream::StreamReader;
use age::{DecryptError, Decryptor, Encryptor, scrypt};
use std::io::{self, Read, Write};
use std::iter;
use zeroize::Zeroizing;

/// Writer returned by [`encrypt`]. The file is incomplete until `finish` is called.
pub type EncryptingWriter<W> = age::stream::StreamWriter<W>;

/// Minimum length of the passphrase for a new backup, in characters.
pub const MIN_PASSPHRASE_CHARS: usize = 12;
/// First bytes of an age file.
const AGE_MAGIC: &[u8; 8] = b"age-encr";
/// scrypt work factor (log2 of N) for new backups. It needs 256 MiB of memory. The value is fixed because age's default
/// depends on the speed of the machine and on compiler optimizations.
const WORK_FACTOR: u8 = if cfg!(test) { 4 } else { 18 };
/// Highest work factor that is accepted, so that a forged file cannot exhaust CPU or memory. It needs 1 GiB.
const MAX_WORK_FACTOR: u8 = 20;
/// Maximum size of the age header in bytes. With a passphrase, the header has fewer than 200.
const MAX_HEADER_BYTES: u64 = 1024;

/// The passphrase of an encrypted backup. It is redacted in debug output and zeroed on drop.
#[derive(Debug)]
pub struct Passphrase(SecretString);

impl Passphrase {
    /// Creates a passphrase from `text`, without any trailing line break.
    pub fn new(text: Zeroizing<String>) -> Self {
        Self(text.trim_end_matches(['\r', '\n']).into())
    }
}

/// Starts an encrypted file in `output`.
///
/// # Errors
///
/// Returns an error if the passphrase is too short or the header cannot be written.
pub fn encrypt<W: Write>(output: W, passphrase: &Passphrase) -> Result<EncryptingWriter<W>, BackupError> {
    if passphrase.0.expose_secret().chars().count() < MIN_PASSPHRASE_CHARS {
        return Err(BackupError::ShortPassphrase);
    }
    let mut recipient = scrypt::Recipient::new(passphrase.0.clone());
    recipient.set_work_factor(WORK_FACTOR);
    let encryptor = Encryptor::with_recipients(iter::once(&recipient as &dyn age::Recipient))
        .map_err(|error| BackupError::Io(io::Error::other(error)))?;
    encryptor.wrap_output(output).map_err(BackupError::Io)
}

/// Returns true if a file that starts with these bytes is encrypted.
pub fn is_encrypted(start: [u8; 8]) -> bool {
    &start == AGE_MAGIC
}

/// Returns a reader for the plain contents of a backup. The passphrase is ignored if the backup is not encrypted.
///
/// # Errors
///
/// Returns an error if the input is not a backup, its header is damaged or truncated, or the passphrase is missing or
/// wrong. Damage after the header is reported by the reader.
pub fn open<'a>(mut input: impl Read + 'a, passphrase: Option<&Passphrase>) -> Result<Box<dyn Read + 'a>, BackupError> {
    let mut start = Vec::new();
    let read = input.by_ref().take(MAX_HEADER_BYTES).read_to_end(&mut start);
    let length = read.map_err(BackupError::from_read_error)?;
    if start.starts_with(MAGIC) {
        return Ok(Box::new(io::Cursor::new(start).chain(input)));
    }
    if !start.starts_with(AGE_MAGIC) {
        return Err(BackupError::NotABackup);
    }

    // age buffers a header of any size, so first make sure that it ends within the limit.
    let is_whole_file = (length as u64) < MAX_HEADER_BYTES;
    if !is_whole_file && matches!(Decryptor::new(start.as_slice()), Err(DecryptError::Io(_))) {
        return Err(BackupError::Damaged("its encryption header is too large".to_owned()));
    }

    let decryptor = Decryptor::new(io::Cursor::new(start).chain(input)).map_err(to_backup_error)?;
    if !decryptor.is_scrypt() {
        return Err(BackupError::NotABackup);
    }

    let mut identity = scrypt::Identity::new(passphrase.ok_or(BackupError::NeedsPassphrase)?.0.clone());
    identity.set_max_work_factor(MAX_WORK_FACTOR);
    let reader = decryptor.decrypt(iter::once(&identity as &dyn age::Identity));
    Ok(Box::new(DecryptingReader(reader.map_err(to_backup_error)?)))
}

fn to_backup_error(error: DecryptError) -> BackupError {
    match error {
        DecryptError::Io(error) => BackupError::from_read_error(error),
        DecryptError::DecryptionFailed => BackupError::WrongPassphrase,
        DecryptError::ExcessiveWork { required, .. } => BackupError::Damaged(format!(
            "its scrypt work factor is {required}, but the maximum is {MAX_WORK_FACTOR}"
        )),
        _ => BackupError::Damaged("its encryption header is invalid".to_owned()),
    }
}

/// Wraps age's reader to explain decryption errors.
struct DecryptingReader<R>(StreamReader<R>);

impl<R: Read> Read for DecryptingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.kind() {
            // A file that ends inside a chunk is indistinguishable from one whose last chunk was modified.
            io::ErrorKind::InvalidData => io::Error::new(
                io::ErrorKind::InvalidData,
                "it cannot be decrypted because it was truncated or modified",
            ),
            _ => error,
        })
    }
}
