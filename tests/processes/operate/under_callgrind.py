"""Runs a program under callgrind, with instrumentation off until `callgrind_control` turns it on.

Usage: under_callgrind.py PROGRAM [ARGUMENT...]

rustix finds the vDSO by PR_GET_AUXV, which valgrind passes on although it has unmapped the vDSO. A seccomp filter of
this process makes that call fail, as on older kernels, so that rustix reads valgrind's /proc/self/auxv.
"""

import ctypes
import os
import platform
import struct
import sys

PRCTL = {"x86_64": 157, "aarch64": 167}[platform.machine()]
PR_GET_AUXV, PR_SET_NO_NEW_PRIVS, PR_SET_SECCOMP, SECCOMP_MODE_FILTER = 0x41555856, 38, 22, 2
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
FAIL_WITH_EINVAL, ALLOW = 0x50016, 0x7FFF0000

steps = [
    (LOAD, 0, 0, 0),
    (JUMP_IF_EQUAL, 0, 3, PRCTL),
    (LOAD, 0, 0, 16),
    (JUMP_IF_EQUAL, 0, 1, PR_GET_AUXV),
    (RETURN, 0, 0, FAIL_WITH_EINVAL),
    (RETURN, 0, 0, ALLOW),
]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
program = struct.pack("HP", len(steps), ctypes.addressof(code))
libc = ctypes.CDLL(None)
assert libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
assert libc.prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, program, 0, 0) == 0
options = ["-q", "--tool=callgrind", "--instr-atstart=no", "--callgrind-out-file=profile"]
os.execvp("valgrind", ["valgrind", *options, *sys.argv[1:]])
