"""Runs a command in a new terminal, and talks to it.

Arguments: a JSON list of [text to wait for, text to type], and then the command. Prints all output, and at last the
exit code and whether the terminal echoes.
"""

import json
import os
import pty
import sys
import termios

pid, terminal = pty.fork()
if pid == 0:
    os.execvp(sys.argv[2], sys.argv[2:])


def read():
    try:
        text = os.read(terminal, 4096).decode(errors="replace")
    except OSError:  # All processes have closed the terminal.
        text = ""
    print(text, end="", flush=True)
    return text


for expected, typed in json.loads(sys.argv[1]):
    output = ""
    while expected not in output:
        output += read() or sys.exit(f"the command has ended before {expected!r}")
    os.write(terminal, typed.encode())

while read():
    pass
code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
print(f"code={code} echo={bool(termios.tcgetattr(terminal)[3] & termios.ECHO)}")
