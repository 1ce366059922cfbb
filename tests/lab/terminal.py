"""Runs a command in a terminal, answers its questions, and prints what the terminal showed.

Usage: terminal.py COMMAND [TEXT]

It confirms every question, and pastes the file join.token when it is asked for a token. With TEXT, it
presses Ctrl-C as soon as the terminal shows that text or, if TEXT is a path, as soon as that exists.
It exits with the command's status, or with 99 if the command left the terminal without echo.
"""

import os
import pty
import re
import select
import sys
import termios
from pathlib import Path

command, trigger = sys.argv[1], "".join(sys.argv[2:])
pid, terminal = pty.fork()
if pid == 0:
    os.execvp("bash", ["bash", "-c", f"stty cols 100 rows 50; exec {command}"])

screen, answered = b"", 0
while True:
    if select.select([terminal], [], [], 0.005)[0]:
        try:
            screen += os.read(terminal, 65536)
        except OSError:
            break
    unanswered = screen[answered:].decode(errors="replace")
    if trigger and (os.path.exists(trigger) if trigger[0] == "/" else trigger in unanswered):
        reply, trigger = b"\x03", ""
    elif re.search(r"\[y/n\] $", unanswered, re.IGNORECASE):
        reply = b"y\n"
    elif unanswered.endswith("(not shown): "):
        reply = Path("join.token").read_bytes().strip() + b"\n"
    else:
        continue
    os.write(terminal, reply)
    answered = len(screen)

has_echo = termios.tcgetattr(terminal)[3] & termios.ECHO
status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
# Progress lines are drawn without line wrapping, and erased again.
text = re.sub(r"\x1b\[\?7l.*?\x1b\[\?7h\n", "", screen.decode().replace("\r", ""), flags=re.DOTALL)
print(re.sub(r"\x1b\[[\d;?]*[A-Za-z]|\x1b[78]", "", text), end="")
sys.exit(status if has_echo else 99)
