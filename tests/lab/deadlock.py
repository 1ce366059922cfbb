"""Usage: deadlock.py PID

Stops every thread of a process, as a deadlock would: it handles no signal, and only SIGKILL ends it.
SIGSTOP cannot do that, because systemd sends SIGCONT with its stop signal. Exits with the process.
"""

import contextlib
import ctypes
import os
import sys

PTRACE_SEIZE = 0x4206
PTRACE_INTERRUPT = 0x4207
WAIT_FOR_THREADS = 0x40000000

libc = ctypes.CDLL(None, use_errno=True)
pid = int(sys.argv[1])
seized = set()
# A thread that is still running can start another.
while threads := {int(name) for name in os.listdir(f"/proc/{pid}/task")} - seized:
    for thread in threads:
        if libc.ptrace(PTRACE_SEIZE, thread, None, None) != 0 and thread == pid:
            sys.exit(f"cannot trace {pid}: {os.strerror(ctypes.get_errno())}")
        libc.ptrace(PTRACE_INTERRUPT, thread, None, None)
    seized |= threads
print("stopped", flush=True)

# The process's parent learns of its exit only after the tracer has collected every thread.
with contextlib.suppress(ChildProcessError):
    while True:
        os.waitpid(-1, WAIT_FOR_THREADS)
