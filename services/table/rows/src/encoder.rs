//! Encodes and compresses a file's row groups, on another thread while more rows follow.

use std::thread::JoinHandle;

use parquet::file::writer::SerializedFileWriter;

use crate::Error;
use crate::buffers::Buffers;

/// A file, and the buffers of its last row group, which are empty again.
pub(crate) struct Output {
    pub(crate) file: SerializedFileWriter<Vec<u8>>,
    pub(crate) buffers: Buffers,
}

pub(crate) enum Encoder {
    Idle(Box<Output>),
    Busy(JoinHandle<Result<Box<Output>, Error>>),
    Failed,
}

/// Writes the buffers as a row group.
pub(crate) fn encode(mut output: Box<Output>) -> Result<Box<Output>, Error> {
    let mut group = output.file.next_row_group()?;
    output.buffers.write(&mut group)?;
    group.close()?;
    Ok(output)
}

impl Encoder {
    /// Waits for the row group that is being encoded, and takes the file.
    pub(crate) fn take(&mut self) -> Result<Box<Output>, Error> {
        let failed = || Error("a row group could not be encoded".to_owned());
        match std::mem::replace(self, Encoder::Failed) {
            Encoder::Idle(output) => Ok(output),
            Encoder::Busy(thread) => thread.join().map_err(|_| failed())?,
            Encoder::Failed => Err(failed()),
        }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the thread only computes, so it cannot change a simulation"
    )]
    pub(crate) fn start(output: Box<Output>) -> Result<Encoder, Error> {
        let thread = std::thread::Builder::new().name("rows-encode".to_owned());
        let thread = thread.spawn(move || encode(output));
        thread
            .map(Encoder::Busy)
            .map_err(|why| Error(format!("a thread cannot be started: {why}")))
    }
}
