//! Streaming encryption in the [age](https://age-encryption.org/v1) format, on a thread outside the async runtime.
//!
//! Each file has its own identity. Its public half is never stored, so a valid file cannot be forged either.

use crate::backend::{CHUNK_BYTES, Chunks, blocking};
use crate::error::StorageError;
use age::pq::{Identity, Recipient};
use age::{Decryptor, Encryptor};
use bytes::{Buf, Bytes};
use futures::{StreamExt, TryStreamExt, future, stream};
use hanse_base::simulation::block_on;
use hanse_base::supervisor::{Supervisor, TaskKind};
use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::{iter, mem};
use tokio::sync::mpsc;

/// Number of chunks that wait on each side of the thread.
const QUEUED_CHUNKS: usize = 2;
/// Maximum size of the age header. Those that Hanse writes have about 2,000 bytes.
const MAX_HEADER_BYTES: u64 = 4096;

pub(crate) fn encrypt(plain: Chunks<'static>, recipient: Recipient, supervisor: &Supervisor) -> Chunks<'static> {
    transform(plain, supervisor, move |mut input, output| {
        let encryptor = Encryptor::with_recipients(iter::once(&recipient as &dyn age::Recipient));
        let mut writer = encryptor.map_err(StorageError::interrupted)?.wrap_output(output)?;
        while !input.fill_buf()?.is_empty() {
            writer.write_all(&mem::take(&mut input.chunk))?;
        }
        Ok(writer.finish()?.flush()?)
    })
}

pub(crate) fn decrypt(encrypted: Chunks<'static>, identity: Identity, supervisor: &Supervisor) -> Chunks<'static> {
    let modified = || StorageError::Damaged("it was modified or replaced, and cannot be decrypted".into());
    transform(encrypted, supervisor, move |mut input, output| {
        // age buffers a header of any size, so first make sure that it ends within the limit.
        let mut start = Vec::new();
        input.by_ref().take(MAX_HEADER_BYTES).read_to_end(&mut start)?;
        let mut reader = Decryptor::new(start.as_slice())
            .and_then(|_| Decryptor::new(Read::chain(start.as_slice(), input)))
            .and_then(|decryptor| decryptor.decrypt(iter::once(&identity as &dyn age::Identity)))
            .map_err(|_| modified())?;
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            match reader.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk) {
                Ok(0) => return Ok(()),
                Ok(_) => output.send(chunk)?,
                Err(error) => return Err(error.downcast().unwrap_or_else(|_| modified())),
            }
        }
    })
}

/// Returns what `work` writes while it reads `source`, followed by its error. Dropping the result stops the work.
fn transform(
    mut source: Chunks<'static>,
    supervisor: &Supervisor,
    work: impl FnOnce(Input, Output) -> Result<(), StorageError> + Send + 'static,
) -> Chunks<'static> {
    let (to_thread, receiver) = mpsc::channel(QUEUED_CHUNKS);
    let (sender, mut from_thread) = mpsc::channel(QUEUED_CHUNKS);

    let consumer = sender.clone();
    supervisor.spawn(TaskKind::Session, "storage transfer", async move {
        loop {
            let next = tokio::select! {
                next = source.try_next() => next,
                () = consumer.closed() => return Ok(()),
                () = to_thread.closed() => return Ok(()),
            };
            let is_last = !matches!(next, Ok(Some(_)));
            if to_thread.send(next).await.is_err() || is_last {
                return Ok(());
            }
        }
    });

    let input = Input {
        receiver,
        chunk: Bytes::new(),
        is_complete: false,
    };
    let output = Output {
        sender,
        chunk: Vec::new(),
    };
    let outcome = blocking(move || work(input, output));

    let error = stream::once(outcome).filter_map(|outcome| future::ready(outcome.err().map(Err)));
    stream::poll_fn(move |context| from_thread.poll_recv(context))
        .map(Ok)
        .chain(error)
        .boxed()
}

/// The thread's input. Only `Ok(None)` ends it, so that a cancelled sender is not mistaken for the end of the file.
struct Input {
    receiver: mpsc::Receiver<Result<Option<Bytes>, StorageError>>,
    chunk: Bytes,
    is_complete: bool,
}

impl BufRead for Input {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.chunk.is_empty() && !self.is_complete {
            let cancelled = || Err(StorageError::interrupted("it was cancelled"));
            match block_on(self.receiver.recv())
                .unwrap_or_else(cancelled)
                .map_err(io::Error::other)?
            {
                Some(chunk) => self.chunk = chunk,
                None => self.is_complete = true,
            }
        }
        Ok(&self.chunk)
    }

    fn consume(&mut self, length: usize) {
        self.chunk.advance(length);
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

/// The thread's output.
struct Output {
    sender: mpsc::Sender<Bytes>,
    chunk: Vec<u8>,
}

impl Output {
    fn send(&self, chunk: Vec<u8>) -> io::Result<()> {
        block_on(self.sender.send(chunk.into())).map_err(|_| ErrorKind::BrokenPipe.into())
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() + bytes.len() > CHUNK_BYTES {
            self.flush()?;
        }
        self.chunk.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = mem::replace(&mut self.chunk, Vec::with_capacity(CHUNK_BYTES));
        self.send(chunk)
    }
}
