//! The calls into MIT's GSS-API library (RFC 2744), which is loaded when a setting first asks for Kerberos.

#![allow(unsafe_code, reason = "it calls a C library")]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::marker::PhantomData;
use std::ptr::{null, null_mut};
use std::sync::LazyLock;

use crate::system_library::functions;

type Handle = *mut c_void;

const CONTINUE_NEEDED: u32 = 1;
/// The bits of a major status that mean an error.
const ERROR_BITS: u32 = 0xffff_0000;
const MUTUAL_FLAG: u32 = 2;
const INTEGRITY_FLAG: u32 = 32;
const ANONYMOUS_FLAG: u32 = 64;
const INITIATE: c_int = 1;
const ACCEPT: c_int = 2;

/// The mechanism Kerberos 5, and the types of a principal's name and of `service@host`.
const KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
const PRINCIPAL_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
const SERVICE_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";

/// A `gss_buffer_desc` that the library reads.
#[repr(C)]
struct Input<'a>(usize, *const u8, PhantomData<&'a [u8]>);

/// A `gss_buffer_desc` that the library allocates.
#[repr(C)]
struct Output(usize, *mut u8);

/// `gss_OID_desc`.
#[repr(C)]
struct Oid(u32, *const u8);

/// `gss_OID_set_desc`.
#[repr(C)]
struct OidSet(usize, *const Oid);

/// `gss_key_value_set_desc`.
#[repr(C)]
struct Store(u32, *const [*const c_char; 2]);

functions! {
    struct Functions {
        fn gss_import_name(*mut u32, *const Input<'_>, *const Oid, *mut Handle) -> u32;
        fn gss_display_name(*mut u32, Handle, *mut Output, *mut *const Oid) -> u32;
        fn gss_release_name(*mut u32, *mut Handle) -> u32;
        fn gss_acquire_cred_from(
            *mut u32, Handle, u32, *const OidSet, c_int, *const Store, *mut Handle, Handle, *mut u32
        ) -> u32;
        fn gss_release_cred(*mut u32, *mut Handle) -> u32;
        fn gss_accept_sec_context(
            *mut u32, *mut Handle, Handle, *const Input<'_>, Handle, *mut Handle, *mut *const Oid,
            *mut Output, *mut u32, *mut u32, *mut Handle
        ) -> u32;
        fn gss_init_sec_context(
            *mut u32, Handle, *mut Handle, Handle, *const Oid, u32, u32, Handle, *const Input<'_>,
            *mut *const Oid, *mut Output, *mut u32, *mut u32
        ) -> u32;
        fn gss_delete_sec_context(*mut u32, *mut Handle, *mut Output) -> u32;
        fn gss_wrap(*mut u32, Handle, c_int, u32, *const Input<'_>, *mut c_int, *mut Output) -> u32;
        fn gss_unwrap(*mut u32, Handle, *const Input<'_>, *mut Output, *mut c_int, *mut u32) -> u32;
        fn gss_display_status(*mut u32, u32, c_int, *const Oid, *mut u32, *mut Output) -> u32;
        fn gss_release_buffer(*mut u32, *mut Output) -> u32;
        fn krb5_init_context(*mut Handle) -> i32;
        fn krb5_get_default_realm(Handle, *mut *mut c_char) -> i32;
        fn krb5_free_default_realm(Handle, *mut c_char);
        fn krb5_free_context(Handle);
    }
}

fn library() -> Result<&'static Functions, String> {
    static LIBRARY: LazyLock<Result<Functions, String>> = LazyLock::new(|| {
        Functions::load(&["libgssapi_krb5.so.2"]).map_err(|why| {
            format!("GSSAPI needs MIT Kerberos, but {why}; install libgssapi-krb5-2 or krb5-libs")
        })
    });
    if !cfg!(feature = "gssapi") {
        return Err("GSSAPI is not supported: this build lacks the feature gssapi".into());
    }
    LIBRARY.as_ref().map_err(String::clone)
}

fn input(bytes: &[u8]) -> Input<'_> {
    Input(bytes.len(), bytes.as_ptr(), PhantomData)
}

fn oid(bytes: &'static [u8]) -> Oid {
    Oid(bytes.len() as u32, bytes.as_ptr())
}

impl Output {
    fn new() -> Output {
        Output(0, null_mut())
    }

    fn bytes(&self) -> &[u8] {
        // SAFETY: the library has written so many bytes there, which stay until `drop`.
        if self.1.is_null() { &[] } else { unsafe { std::slice::from_raw_parts(self.1, self.0) } }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if let Ok(library) = library() {
            // SAFETY: the buffer is empty, or the library's.
            unsafe { (library.gss_release_buffer)(&mut 0, self) };
        }
    }
}

/// Runs a call, which gets the place for its minor status. It returns whether the call is complete.
fn call(function: impl FnOnce(&Functions, &mut u32) -> u32) -> Result<bool, String> {
    const MAJOR: c_int = 1;
    const MINOR: c_int = 2;
    /// The major status that says nothing by itself.
    const FAILURE: u32 = 13 << 16;
    let library = library()?;
    let mut minor = 0;
    let major = function(library, &mut minor);
    if major & ERROR_BITS == 0 {
        return Ok(major & CONTINUE_NEEDED == 0);
    }
    let describe = |status, kind| {
        let mut text = Output::new();
        // SAFETY: all pointers are to live values; null is the default mechanism.
        unsafe { (library.gss_display_status)(&mut 0, status, kind, null(), &mut 0, &mut text) };
        String::from_utf8_lossy(text.bytes()).trim_end_matches('\0').to_owned()
    };
    Err(match (major, minor) {
        (_, 0) => describe(major, MAJOR),
        (FAILURE, _) => describe(minor, MINOR),
        _ => {
            // The library keeps the details only until its next call.
            let details = describe(minor, MINOR);
            format!("{}: {details}", describe(major, MAJOR))
        }
    })
}

/// The `default_realm` of `krb5.conf`; empty if it has none.
pub(super) fn default_realm() -> Result<String, String> {
    let library = library()?;
    let mut context = null_mut();
    let mut realm = null_mut();
    let mut text = String::new();
    // SAFETY: each object is used only after the call that makes it has succeeded, and is freed once.
    unsafe {
        if (library.krb5_init_context)(&mut context) != 0 {
            return Err("the Kerberos library cannot read its krb5.conf".into());
        }
        if (library.krb5_get_default_realm)(context, &mut realm) == 0 {
            text = CStr::from_ptr(realm).to_string_lossy().into_owned();
            (library.krb5_free_default_realm)(context, realm);
        }
        (library.krb5_free_context)(context);
    }
    Ok(text)
}

/// The name of a principal or a service.
pub(super) struct Name(Handle);

impl Name {
    pub(super) fn principal(text: &str) -> Result<Name, String> {
        Name::import(text, PRINCIPAL_NAME)
    }

    pub(super) fn host_based(service: &str, host: &str) -> Result<Name, String> {
        if host.is_empty() {
            return Err("GSSAPI needs the server's host name".into());
        }
        Name::import(&format!("{service}@{host}"), SERVICE_NAME)
    }

    fn import(text: &str, kind: &'static [u8]) -> Result<Name, String> {
        let mut name = Name(null_mut());
        // SAFETY: all pointers are to live values, which the library copies.
        call(|library, minor| unsafe {
            (library.gss_import_name)(minor, &input(text.as_bytes()), &oid(kind), &mut name.0)
        })?;
        Ok(name)
    }

    fn text(&self) -> Result<String, String> {
        let mut text = Output::new();
        // SAFETY: the name is live; its type is optional.
        call(|library, minor| unsafe {
            (library.gss_display_name)(minor, self.0, &mut text, null_mut())
        })?;
        String::from_utf8(text.bytes().to_vec()).map_err(|_| "a principal is not UTF-8".into())
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        // SAFETY: the handle is null, or the library's.
        _ = call(|library, minor| unsafe { (library.gss_release_name)(minor, &mut self.0) });
    }
}

/// A keytab or a cache of tickets, for Kerberos and no other mechanism.
pub(super) struct Credential(Handle);

impl Credential {
    pub(super) fn to_accept(
        name: Option<&Name>,
        keytab: Option<&str>,
    ) -> Result<Credential, String> {
        Credential::acquire(name, ACCEPT, &[(c"keytab", keytab)])
    }

    pub(super) fn to_initiate(
        name: Option<&Name>,
        keytab: Option<&str>,
        cache: Option<&str>,
    ) -> Result<Credential, String> {
        Credential::acquire(name, INITIATE, &[(c"client_keytab", keytab), (c"ccache", cache)])
    }

    fn acquire(
        name: Option<&Name>,
        usage: c_int,
        places: &[(&CStr, Option<&str>)],
    ) -> Result<Credential, String> {
        let mut given = Vec::new();
        for (key, value) in places.iter().filter_map(|(key, value)| Some((key, (*value)?))) {
            given.push((key, CString::new(value).map_err(|_| "a path has a NUL")?));
        }
        let pairs: Vec<_> =
            given.iter().map(|(key, value)| [key.as_ptr(), value.as_ptr()]).collect();
        let store = Store(pairs.len() as u32, pairs.as_ptr());
        let store = if pairs.is_empty() { null() } else { &raw const store };
        let kerberos = oid(KERBEROS);
        let mut credential = Credential(null_mut());
        // SAFETY: all pointers are to values that outlive the call, or are null where that is allowed.
        call(|library, minor| unsafe {
            (library.gss_acquire_cred_from)(
                minor,
                name.map_or(null_mut(), |name| name.0),
                u32::MAX,
                &OidSet(1, &kerberos),
                usage,
                store,
                &mut credential.0,
                null_mut(),
                null_mut(),
            )
        })?;
        Ok(credential)
    }
}

impl Drop for Credential {
    fn drop(&mut self) {
        // SAFETY: the handle is null, or the library's.
        _ = call(|library, minor| unsafe { (library.gss_release_cred)(minor, &mut self.0) });
    }
}

/// A token for the server, and whether the context is established.
pub(super) type Initiated = Result<(Vec<u8>, bool), String>;

/// The security context of one exchange.
pub(super) struct Context(Handle);

// SAFETY: a context may move between threads, and `&mut self` keeps two from using it at once.
unsafe impl Send for Context {}
// SAFETY: no method takes `&self`.
unsafe impl Sync for Context {}

impl Context {
    pub(super) fn new() -> Context {
        Context(null_mut())
    }

    /// The token for the client, and the client's name once the context is established.
    pub(super) fn accept(
        &mut self,
        credential: &Credential,
        token: &[u8],
    ) -> Result<(Vec<u8>, Option<String>), String> {
        let mut client = Name(null_mut());
        let mut reply = Output::new();
        let mut flags = 0;
        // SAFETY: all pointers are to live values, or are null where that is allowed.
        let is_established = call(|library, minor| unsafe {
            (library.gss_accept_sec_context)(
                minor,
                &mut self.0,
                credential.0,
                &input(token),
                null_mut(),
                &mut client.0,
                null_mut(),
                &mut reply,
                &mut flags,
                null_mut(),
                null_mut(),
            )
        })?;
        if is_established && flags & ANONYMOUS_FLAG != 0 {
            return Err("the ticket is anonymous".into());
        }
        Ok((reply.bytes().to_vec(), is_established.then(|| client.text()).transpose()?))
    }

    /// The server has to prove its identity, too.
    pub(super) fn initiate(
        &mut self,
        credential: &Credential,
        server: &Name,
        token: &[u8],
    ) -> Initiated {
        let mut reply = Output::new();
        // SAFETY: all pointers are to live values, or are null where that is allowed.
        let is_established = call(|library, minor| unsafe {
            (library.gss_init_sec_context)(
                minor,
                credential.0,
                &mut self.0,
                server.0,
                &oid(KERBEROS),
                MUTUAL_FLAG | INTEGRITY_FLAG,
                0,
                null_mut(),
                &input(token),
                null_mut(),
                &mut reply,
                null_mut(),
                null_mut(),
            )
        })?;
        Ok((reply.bytes().to_vec(), is_established))
    }

    /// Signs a message, without encrypting it.
    pub(super) fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
        let mut token = Output::new();
        // SAFETY: all pointers are to live values, or are null where that is allowed.
        call(|library, minor| unsafe {
            (library.gss_wrap)(minor, self.0, 0, 0, &input(message), null_mut(), &mut token)
        })?;
        Ok(token.bytes().to_vec())
    }

    /// The message of a token whose signature is good.
    pub(super) fn unwrap(&mut self, token: &[u8]) -> Result<Vec<u8>, String> {
        // The library may rotate the token where it lies.
        let mut copy = token.to_vec();
        let token = Input(copy.len(), copy.as_mut_ptr().cast_const(), PhantomData);
        let mut message = Output::new();
        // SAFETY: all pointers are to live values, or are null where that is allowed.
        call(|library, minor| unsafe {
            (library.gss_unwrap)(minor, self.0, &token, &mut message, null_mut(), null_mut())
        })?;
        Ok(message.bytes().to_vec())
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        if !self.0.is_null() {
            // SAFETY: the handle is the library's.
            _ = call(|library, minor| unsafe {
                (library.gss_delete_sec_context)(minor, &mut self.0, null_mut())
            });
        }
    }
}
