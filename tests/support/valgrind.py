#!/usr/bin/env python3
"""Runs valgrind with the given arguments, in such a way that Larder can read the clock under it."""
import ctypes
import errno
import os
import struct
import sys


def hide_kernel_auxv():
    """Makes prctl(PR_GET_AUXV) fail from now on, by a seccomp filter on the first argument.

    That call tells rustix the address of the vDSO, which valgrind has unmapped. The server would then crash when it
    reads the clock through rustix. After the failure, rustix reads valgrind's own /proc/self/auxv.
    """
    load_word, jump_if_equal, give = 0x20, 0x15, 0x06
    first_argument, pr_get_auxv = 16, 0x41555856
    steps = [
        (load_word, 0, 0, first_argument),
        (jump_if_equal, 0, 1, pr_get_auxv),
        (give, 0, 0, 0x0005_0000 | errno.EINVAL),
        (give, 0, 0, 0x7FFF_0000),  # SECCOMP_RET_ALLOW
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    prctl = ctypes.CDLL(None, use_errno=True).prctl
    pr_set_no_new_privs, pr_set_seccomp, mode_filter = 38, 22, 2
    if prctl(pr_set_no_new_privs, 1, 0, 0, 0) or prctl(pr_set_seccomp, mode_filter, program, 0, 0):
        raise OSError(ctypes.get_errno(), "cannot install a seccomp filter")


hide_kernel_auxv()
os.execvp("valgrind", ["valgrind", *sys.argv[1:]])
