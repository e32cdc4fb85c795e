//! Encodes and compresses a file's row groups, on another thread while more rows follow.

use std::thread::JoinHandle;

use parquet::file::writer::SerializedFileWriter;

use crate::Error;
use crate::buffers::Buffers;

type Output = Box<SerializedFileWriter<Vec<u8>>>;

pub(crate) enum Encoder {
    Idle(Output),
    Busy(JoinHandle<Result<Output, Error>>),
    Failed,
}

pub(crate) fn encode(buffers: Buffers, mut output: Output) -> Result<Output, Error> {
    let mut group = output.next_row_group()?;
    buffers.write(&mut group)?;
    group.close()?;
    Ok(output)
}

impl Encoder {
    /// Waits for the row group that is being encoded, and takes the file.
    pub(crate) fn take(&mut self) -> Result<Output, Error> {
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
    pub(crate) fn start(buffers: Buffers, output: Output) -> Result<Encoder, Error> {
        let thread = std::thread::Builder::new().name("rows-encode".to_owned());
        let thread = thread.spawn(move || encode(buffers, output));
        thread
            .map(Encoder::Busy)
            .map_err(|why| Error(format!("a thread cannot be started: {why}")))
    }
}
