//! Keeps a statically linked glibc from loading the host's NSS modules.
//!
//! Modules such as `myhostname`, `resolve` and `systemd` are built for the host's glibc and can
//! crash a program that contains another version. `files` and `dns` are built in since 2.34.

/// Restricts a static build to `/etc/hosts`, DNS, `/etc/passwd` and `/etc/group`. Does nothing
/// in other builds. Call it at the start of `main`, before any lookup.
pub fn use_builtin_nss() {
    #[cfg(target_env = "gnu")]
    if cfg!(target_feature = "crt-static") {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        let databases = [(c"hosts", c"files dns"), (c"passwd", c"files"), (c"group", c"files")];
        for (database, services) in databases {
            // SAFETY: the declaration matches <nss.h>, and both strings are static and end in NUL.
            // The call fails only for an unknown database or without memory.
            unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        }
    }
}
