//! Safe wrappers of the library's functions. RFC 2744 has their signatures, except for
//! `gss_acquire_cred_from` and those that begin with `krb5_`, which are MIT's own.
//!
//! Each wrapper owns one handle, which is null or comes from the library, and releases it once. The
//! library allows any thread to use a handle, one at a time.

#![allow(unsafe_code)]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr::{null, null_mut};
use std::sync::LazyLock;
use std::time::Duration;

use crate::error::{Cause, Error};

const FILE_NAME: &str = "libgssapi_krb5.so.2";

const MECHANISM_KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
const NAME_OF_PRINCIPAL: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
const NAME_OF_HOST_SERVICE: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";
/// Mutual authentication, sequence numbers and integrity, as RFC 4752 asks.
const CONTEXT_FLAGS: u32 = 2 | 8 | 32;
const STATUS_CONTINUE_NEEDED: u32 = 1;
const STATUS_ERROR_BITS: u32 = 0xffff_0000;
const MAJOR_CODE: c_int = 1;
const MINOR_CODE: c_int = 2;

type Handle = *mut c_void;

#[repr(C)]
struct Buffer {
    len: usize,
    data: *const u8,
}

impl Buffer {
    const EMPTY: Buffer = Buffer {
        len: 0,
        data: null(),
    };

    fn of(bytes: &[u8]) -> Buffer {
        Buffer {
            len: bytes.len(),
            data: bytes.as_ptr(),
        }
    }
}

#[repr(C)]
struct Oid {
    len: u32,
    data: *const u8,
}

impl Oid {
    fn of(bytes: &'static [u8]) -> Oid {
        Oid {
            len: bytes.len() as u32,
            data: bytes.as_ptr(),
        }
    }
}

#[repr(C)]
struct OidSet {
    count: usize,
    elements: *const Oid,
}

#[repr(C)]
struct StoreEntry {
    key: *const c_char,
    value: *const c_char,
}

#[repr(C)]
struct Store {
    count: u32,
    entries: *const StoreEntry,
}

macro_rules! functions {
    ($($name:ident($($argument:ty),*) $(-> $result:ty)?;)*) => {
        struct Library {
            $($name: unsafe extern "C" fn($($argument),*) $(-> $result)?,)*
            _loaded: libloading::Library,
        }

        fn load() -> Result<Library, libloading::Error> {
            // SAFETY: the library's initializers have no preconditions, each type is the function's
            // documented one, and the pointers are stored together with the loaded library.
            unsafe {
                let loaded = libloading::Library::new(FILE_NAME)?;
                Ok(Library {
                    $($name: *loaded.get(stringify!($name).as_bytes())?,)*
                    _loaded: loaded,
                })
            }
        }
    };
}

functions! {
    gss_import_name(&mut u32, &Buffer, &Oid, &mut Handle) -> u32;
    gss_display_name(&mut u32, Handle, &mut Buffer, Handle) -> u32;
    gss_acquire_cred_from(
        &mut u32, Handle, u32, &OidSet, c_int, &Store, &mut Handle, Handle, &mut u32
    ) -> u32;
    gss_init_sec_context(
        &mut u32, Handle, &mut Handle, Handle, &Oid, u32, u32, Handle, &Buffer, Handle, &mut Buffer,
        Handle, Handle
    ) -> u32;
    gss_accept_sec_context(
        &mut u32, &mut Handle, Handle, &Buffer, Handle, &mut Handle, Handle, &mut Buffer, Handle,
        Handle, Handle
    ) -> u32;
    gss_wrap(&mut u32, Handle, c_int, u32, &Buffer, Handle, &mut Buffer) -> u32;
    gss_unwrap(&mut u32, Handle, &Buffer, &mut Buffer, Handle, Handle) -> u32;
    gss_display_status(&mut u32, u32, c_int, Handle, &mut u32, &mut Buffer) -> u32;
    gss_release_buffer(&mut u32, &mut Buffer) -> u32;
    gss_release_name(&mut u32, &mut Handle) -> u32;
    gss_release_cred(&mut u32, &mut Handle) -> u32;
    gss_delete_sec_context(&mut u32, &mut Handle, Handle) -> u32;
    krb5_init_context(&mut Handle) -> i32;
    krb5_free_context(Handle);
    krb5_get_default_realm(Handle, &mut *mut c_char) -> i32;
    krb5_free_default_realm(Handle, *mut c_char);
    krb5_get_host_realm(Handle, *const c_char, &mut *mut *mut c_char) -> i32;
    krb5_free_host_realm(Handle, *mut *mut c_char) -> i32;
    krb5_cc_resolve(Handle, *const c_char, &mut Handle) -> i32;
    krb5_cc_destroy(Handle, Handle) -> i32;
}

fn library() -> Result<&'static Library, Error> {
    static LIBRARY: LazyLock<Result<Library, libloading::Error>> = LazyLock::new(load);
    LIBRARY.as_ref().map_err(|error| {
        let text = format!(
            "Kerberos needs the library of MIT Kerberos; install the package libgssapi-krb5-2 or \
             krb5-libs ({error})"
        );
        Error::new(Cause::Other, text)
    })
}

impl Library {
    /// Calls a function with a place for its minor status. Returns its major status.
    fn call(&self, function: impl FnOnce(&mut u32) -> u32) -> Result<u32, Error> {
        let mut minor = 0;
        let major = function(&mut minor);
        if major & STATUS_ERROR_BITS == 0 {
            return Ok(major);
        }
        // The minor status is the more specific one. Its text is kept for this thread only.
        let text = match self.describe(minor, MINOR_CODE) {
            text if minor == 0 || text.is_empty() || text == "Success" => {
                self.describe(major, MAJOR_CODE)
            }
            text => text,
        };
        Err(Error::new(Cause::of_code(minor), text))
    }

    /// Like [`Library::call`], for a function that fills a buffer. Also returns its content.
    fn call_for_bytes(
        &self,
        function: impl FnOnce(&mut u32, &mut Buffer) -> u32,
    ) -> Result<(u32, Vec<u8>), Error> {
        let mut output = Buffer::EMPTY;
        let status = self.call(|minor| function(minor, &mut output));
        let bytes = self.take(output);
        Ok((status?, bytes))
    }

    fn describe(&self, code: u32, kind: c_int) -> String {
        let mut text = Buffer::EMPTY;
        // SAFETY: the mechanism may be null, and the other arguments are references.
        unsafe { (self.gss_display_status)(&mut 0, code, kind, null_mut(), &mut 0, &mut text) };
        let text = self.take(text);
        let text = String::from_utf8_lossy(&text);
        // The text can quote names from a client's token.
        text.replace(char::is_control, " ").trim_end().to_owned()
    }

    /// Copies and releases a buffer that is empty, or that the library has filled.
    fn take(&self, mut buffer: Buffer) -> Vec<u8> {
        if buffer.data.is_null() {
            return Vec::new();
        }
        // SAFETY: the library has allocated `len` bytes at `data`, and they are released only here.
        unsafe {
            let bytes = std::slice::from_raw_parts(buffer.data, buffer.len).to_vec();
            (self.gss_release_buffer)(&mut 0, &mut buffer);
            bytes
        }
    }

    /// Runs `work` with a context of the `krb5_` functions. Returns `None` if there is none.
    fn with_krb5<T>(&self, work: impl FnOnce(Handle) -> Option<T>) -> Option<T> {
        let mut context = null_mut();
        // SAFETY: the argument is a reference.
        if unsafe { (self.krb5_init_context)(&mut context) } != 0 {
            return None;
        }
        let result = work(context);
        // SAFETY: the context was created above, and `work` has returned.
        unsafe { (self.krb5_free_context)(context) };
        result
    }
}

/// Returns the `default_realm` of `krb5.conf`, if it has one.
pub(crate) fn default_realm() -> Result<Option<String>, Error> {
    let library = library()?;
    Ok(library.with_krb5(|context| {
        let mut realm = null_mut();
        // SAFETY: on success `realm` is a C string, which is copied before it is freed.
        unsafe {
            ((library.krb5_get_default_realm)(context, &mut realm) == 0).then(|| {
                let copy = CStr::from_ptr(realm).to_string_lossy().into_owned();
                (library.krb5_free_default_realm)(context, realm);
                copy
            })
        }
    }))
}

/// Returns the realm that `[domain_realm]` in `krb5.conf` gives a host. Otherwise it is empty.
pub(crate) fn realm_of(host: &str) -> Option<String> {
    let (library, host) = (library().ok()?, CString::new(host).ok()?);
    library.with_krb5(|context| {
        let mut realms = null_mut();
        // SAFETY: on success `realms` is a list of C strings that ends with a null pointer. Its
        // first entry is copied before the list is freed.
        unsafe {
            if (library.krb5_get_host_realm)(context, host.as_ptr(), &mut realms) != 0 {
                return None;
            }
            let first = Some(*realms).filter(|first| !first.is_null());
            let copy = first.map(|first| CStr::from_ptr(first).to_string_lossy().into_owned());
            (library.krb5_free_host_realm)(context, realms);
            copy
        }
    })
}

/// Frees a ticket cache of the type `MEMORY`, which would otherwise last as long as the process.
pub(crate) fn destroy_cache(name: &str) {
    let (Ok(library), Ok(name)) = (library(), CString::new(name)) else {
        return;
    };
    library.with_krb5(|context| {
        let mut cache = null_mut();
        // SAFETY: `name` is a C string, and destroying the cache also closes its handle.
        unsafe {
            ((library.krb5_cc_resolve)(context, name.as_ptr(), &mut cache) == 0)
                .then(|| (library.krb5_cc_destroy)(context, cache))
        }
    });
}

pub(crate) struct Name(&'static Library, Handle);

impl Name {
    /// Parses a name such as `kafka/host@REALM`. Without `@`, it has the default realm.
    pub(crate) fn principal(text: &str) -> Result<Name, Error> {
        Name::import(text, NAME_OF_PRINCIPAL)
    }

    /// Names a service whose host name the library may look up in DNS, as `krb5.conf` says.
    pub(crate) fn host_service(service: &str, host: &str) -> Result<Name, Error> {
        Name::import(&format!("{service}@{host}"), NAME_OF_HOST_SERVICE)
    }

    fn import(text: &str, kind: &'static [u8]) -> Result<Name, Error> {
        let mut name = Name(library()?, null_mut());
        let (text, kind) = (Buffer::of(text.as_bytes()), Oid::of(kind));
        let library = name.0;
        // SAFETY: the input buffers outlive the call.
        library
            .call(|minor| unsafe { (library.gss_import_name)(minor, &text, &kind, &mut name.1) })?;
        Ok(name)
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        // SAFETY: see the module documentation.
        unsafe { (self.0.gss_release_name)(&mut 0, &mut self.1) };
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Usage {
    Initiate = 1,
    Accept = 2,
}

pub(crate) struct Credential {
    library: &'static Library,
    handle: Handle,
    pub(crate) lifetime: Duration,
}

impl Credential {
    /// Acquires the credential of `principal` from the places in `store`, such as `keytab`. It is
    /// for Kerberos only, because other mechanisms would make an acceptor contact a KDC.
    pub(crate) fn acquire(
        usage: Usage,
        principal: Option<&str>,
        store: &[(&CStr, &str)],
    ) -> Result<Credential, Error> {
        let library = library()?;
        let name = principal.map(Name::principal).transpose()?;
        let name = name.as_ref().map_or(null_mut(), |name| name.1);
        let values = store.iter().map(|(_, value)| CString::new(*value));
        let values = values.collect::<Result<Vec<_>, _>>();
        let values = values.map_err(|_| Error::new(Cause::Other, "a path has a zero byte"))?;
        let entry = |((key, _), value): (&(&CStr, &str), &CString)| StoreEntry {
            key: key.as_ptr(),
            value: value.as_ptr(),
        };
        let entries = Vec::from_iter(store.iter().zip(&values).map(entry));
        let store = Store {
            count: entries.len() as u32,
            entries: entries.as_ptr(),
        };
        let kerberos = Oid::of(MECHANISM_KERBEROS);
        let mechanisms = OidSet {
            count: 1,
            elements: &raw const kerberos,
        };
        let (mut handle, mut seconds) = (null_mut(), 0);
        // SAFETY: the name, the store and the mechanisms outlive the call, and the list of actual
        // mechanisms may be null.
        library.call(|minor| unsafe {
            (library.gss_acquire_cred_from)(
                minor,
                name,
                u32::MAX,
                &mechanisms,
                usage as c_int,
                &store,
                &mut handle,
                null_mut(),
                &mut seconds,
            )
        })?;
        Ok(Credential {
            library,
            handle,
            lifetime: Duration::from_secs(seconds.into()),
        })
    }
}

impl Drop for Credential {
    fn drop(&mut self) {
        // SAFETY: see the module documentation.
        unsafe { (self.library.gss_release_cred)(&mut 0, &mut self.handle) };
    }
}

/// One side of an authentication.
pub struct Context {
    handle: Handle,
    credential: Credential,
    /// The other side. An acceptor learns it from the first token.
    peer: Name,
}

// SAFETY: see the module documentation. Every method takes `&mut self`.
unsafe impl Send for Context {}

impl Context {
    /// Begins as the client, and returns the first token. This may wait for a KDC.
    pub(crate) fn initiate(
        credential: Credential,
        service: Name,
    ) -> Result<(Context, Vec<u8>), Error> {
        let mut context = Context {
            handle: null_mut(),
            credential,
            peer: service,
        };
        let (_, token) = context.initiator_step(&[])?;
        Ok((context, token))
    }

    /// Checks the server's reply to the first token, which proves that it has the service's key.
    pub fn verify_server(&mut self, reply: &[u8]) -> Result<(), Error> {
        let (status, _) = self.initiator_step(reply)?;
        must_be_complete(status)
    }

    fn initiator_step(&mut self, token: &[u8]) -> Result<(u32, Vec<u8>), Error> {
        let library = self.credential.library;
        // SAFETY: the handles are this context's, the input outlives the call, and the channel
        // bindings and the other results may be null.
        library.call_for_bytes(|minor, output| unsafe {
            (library.gss_init_sec_context)(
                minor,
                self.credential.handle,
                &mut self.handle,
                self.peer.1,
                &Oid::of(MECHANISM_KERBEROS),
                CONTEXT_FLAGS,
                0,
                null_mut(),
                &Buffer::of(token),
                null_mut(),
                output,
                null_mut(),
                null_mut(),
            )
        })
    }

    /// Checks a client's first token. Returns the reply, which is empty unless the client has asked
    /// for mutual authentication.
    pub(crate) fn accept(
        credential: Credential,
        token: &[u8],
    ) -> Result<(Context, Vec<u8>), Error> {
        let library = credential.library;
        let mut context = Context {
            handle: null_mut(),
            credential,
            peer: Name(library, null_mut()),
        };
        // SAFETY: as in `initiator_step`.
        let (status, reply) = library.call_for_bytes(|minor, output| unsafe {
            (library.gss_accept_sec_context)(
                minor,
                &mut context.handle,
                context.credential.handle,
                &Buffer::of(token),
                null_mut(),
                &mut context.peer.1,
                null_mut(),
                output,
                null_mut(),
                null_mut(),
                null_mut(),
            )
        })?;
        must_be_complete(status)?;
        Ok((context, reply))
    }

    /// Returns the principal of the other side, such as `billing@EXAMPLE.COM`.
    pub fn peer(&mut self) -> Result<String, Error> {
        let library = self.credential.library;
        // SAFETY: the handle is this context's, and the type of the name may be null.
        let (_, name) = library.call_for_bytes(|minor, output| unsafe {
            (library.gss_display_name)(minor, self.peer.1, output, null_mut())
        })?;
        String::from_utf8(name).map_err(|_| Error::new(Cause::Other, "the principal is not UTF-8"))
    }

    /// Signs a message, without encrypting it.
    pub fn sign(&mut self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let (library, message) = (self.credential.library, Buffer::of(message));
        // SAFETY: the handle is this context's, and the input outlives the call.
        let signed = library.call_for_bytes(|minor, output| unsafe {
            (library.gss_wrap)(minor, self.handle, 0, 0, &message, null_mut(), output)
        });
        Ok(signed?.1)
    }

    /// Returns the message that the other side has signed.
    pub fn verify(&mut self, token: &[u8]) -> Result<Vec<u8>, Error> {
        let (library, token) = (self.credential.library, Buffer::of(token));
        // SAFETY: as in `sign`.
        let verified = library.call_for_bytes(|minor, output| unsafe {
            (library.gss_unwrap)(minor, self.handle, &token, output, null_mut(), null_mut())
        });
        Ok(verified?.1)
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        let library = self.credential.library;
        // SAFETY: see the module documentation. A null handle is refused with a status.
        unsafe { (library.gss_delete_sec_context)(&mut 0, &mut self.handle, null_mut()) };
    }
}

/// Kerberos has one token in each direction, so nothing may be left to do after them.
fn must_be_complete(status: u32) -> Result<(), Error> {
    match status & STATUS_CONTINUE_NEEDED {
        0 => Ok(()),
        _ => Err(Error::new(Cause::Other, "the token is of an unknown kind")),
    }
}
