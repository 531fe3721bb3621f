//! The settings of the C library's resolver of host names.
#![allow(unsafe_code)]

/// Makes the C library look for host names in `/etc/hosts` and in DNS, and nowhere else.
///
/// A statically linked program calls this before it starts a thread. Otherwise glibc would load the
/// modules that `/etc/nsswitch.conf` names, which can crash a program with another version of it.
pub fn use_only_builtin_sources() {
    #[cfg(target_env = "gnu")]
    {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        }
        // SAFETY: the declaration is that of glibc's `<nss.h>`, and both strings are constants that
        // end with a NUL. The call fails only for an unknown database or an invalid list.
        unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    }
}
