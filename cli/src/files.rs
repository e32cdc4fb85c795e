//! Reads the files named on the command line as text, in any encoding that editors commonly use.

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use ottla_config::text::as_utf8;
use tempfile::NamedTempFile;

use crate::fault::{Exit, Fault, Outcome};

/// Far more than a list of topics or offsets needs. A larger file was probably named by mistake.
const TEXT_BYTES_MAX: u64 = 64 << 20;

/// Opens a file, or standard input if `path` is `-`.
pub(crate) fn open(path: &Path) -> Outcome<Box<dyn Read>> {
    Ok(if path == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path).map_err(|error| not_read(path, &error))?)
    })
}

fn not_read(path: &Path, error: &io::Error) -> Fault {
    let exit = match error.kind() {
        ErrorKind::NotFound => Exit::NotFound,
        _ => Exit::Failed,
    };
    Fault::new("E1002", exit, format!("cannot read {}", path.display())).why(error.to_string())
}

pub(crate) fn read_text(path: &Path) -> Outcome<String> {
    let mut bytes = Vec::new();
    let read = open(path)?.take(TEXT_BYTES_MAX).read_to_end(&mut bytes);
    let size_bytes = read.map_err(|error| not_read(path, &error))?;
    let what = || format!("cannot read {}", path.display());
    if size_bytes as u64 == TEXT_BYTES_MAX {
        return Err(Fault::new("E1002", Exit::Usage, what()).why("the file is 64 MiB or larger"));
    }
    let text = as_utf8(bytes).map_err(|why| Fault::usage(what()).why(why.to_string()))?;
    String::from_utf8(text).map_err(|_| {
        Fault::usage(what())
            .why("the file is neither UTF-8 nor UTF-16")
            .hint("save it as UTF-8")
    })
}

/// Creates the temporary file that is to become `path`. Fails if `path` exists.
pub(crate) fn draft_of(path: &Path) -> Outcome<NamedTempFile> {
    let of_file = |error| not_made(path, &error);
    if path.symlink_metadata().is_ok() {
        return Err(of_file(ErrorKind::AlreadyExists.into()));
    }
    let draft = tempfile::Builder::new()
        .prefix("ottla-unfinished-")
        .permissions(Permissions::from_mode(0o666))
        .tempfile_in(path.parent().unwrap_or(path));
    // The original error message would name the temporary file.
    draft.map_err(|error| match error.kind() {
        ErrorKind::NotFound => of_file(error).why("the parent directory does not exist"),
        kind => of_file(kind.into()),
    })
}

pub(crate) fn not_made(path: &Path, error: &io::Error) -> Fault {
    let fault = |exit| Fault::new("E1006", exit, format!("cannot write {}", path.display()));
    match error.kind() {
        ErrorKind::AlreadyExists => fault(Exit::Conflict)
            .why("a file or directory with that name already exists")
            .hint("move it away, or choose another path"),
        _ => fault(Exit::Failed).why(error.to_string()),
    }
}
