#!/usr/bin/env python3
"""Follows a page of the documentation word for word, as a reader with an empty folder does.

    env $(.ci/sdk docs::) tests/sdk/docs/follow.py deploy/docs/guides/actors.md python

The words after the language of a code block say what the reader does with it:

| block | the reader |
|---|---|
| any with `file=NAME` | saves it under that name, in the folder of the main terminal |
| `sh` | runs it in the main terminal, where it must succeed; an HTTP error fails `curl` |
| `sh fails` | runs it, and it must fail |
| `sh poll` | repeats it until it prints the next block |
| `sh install` | runs it to its end before all others, while there is a network |
| `sh terminal=NAME` | leaves it running in that terminal, after Ctrl-C for what ran there; it must not fail |
| `sh skip` | only reads it |
| `text output` | sees these lines in what the previous command prints |
| `text terminal=NAME` | sees these lines appear in that terminal |

In such lines, `...` stands for any text. A block in Python, JavaScript or Go, or one with `lang=`, is only for
readers of that language. A page without `install` blocks begins with those of `install.md`. For Python, where
these take long, it gets the packages that `.ci/sdk` has installed.

Pages use the default ports, so each run has its own network namespace. Its PID namespace ends all that it starts.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

INSTALL_PAGE = Path(__file__).resolve().parents[3] / "deploy/docs/install.md"
LANGUAGES = ("python", "js", "go")
OPTIONS = {"file", "include", "excerpt", "lang", "fails", "poll", "install", "terminal", "skip", "output"}
# The seconds that one step may take, such as compiling a Go program on a busy machine. Lower it while you write a page.
TIMEOUT = int(os.environ.get("CALLBOARD_STEP_TIMEOUT", 300))
POLL_INTERVAL = 0.1

FENCE = re.compile(r"^```(\w+)([^\n]*)\n(.*?)^```$", re.M | re.S)


class StepFailed(Exception):
    """What happened is not what the page says."""


@dataclass
class Block:
    """A fenced code block of a page."""

    line: int
    syntax: str
    options: dict
    text: str

    @property
    def language(self):
        return self.options.get("lang", self.syntax if self.syntax in LANGUAGES else None)


class Terminal:
    """A shell that keeps its directory and variables from one block to the next."""

    def __init__(self, folder, name):
        self.folder = folder
        self.state = folder / "terminals" / f"{name}.state"
        self.log = folder / "terminals" / f"{name}.log"
        self.process = None
        self.position = 0  # how much of the output the reader has seen

    def start(self, commands, in_own_group=False):
        # `set -e` ignores a failure before `&&`.
        commands = re.sub(r"^(.* && .*[^\\|\n])$", r"\1 || exit", commands, flags=re.M)
        script = f"""
            for state in {self.state} {self.state.with_stem("default")}; do
                [ ! -f $state ] || {{ . $state; break; }}
            done
            trap '{{ export -p; echo "cd $PWD"; }} >{self.state}' EXIT
            set -e -o pipefail
            {commands}"""
        with open(self.log, "w") as log:
            self.process = subprocess.Popen(
                ["bash", "-c", script],
                cwd=self.folder / "work", stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=in_own_group,
            )
        self.position = 0

    def run(self, commands):
        """Runs commands to their end, and returns whether they have succeeded."""
        self.start(commands)
        return self.process.wait(TIMEOUT) == 0

    def is_busy(self):
        return self.process is not None and self.process.poll() is None

    def check(self):
        """Fails if the command has ended with an error, unless the reader has killed it."""
        if self.process and self.process.poll() not in (None, 0, 128 + signal.SIGKILL):
            raise StepFailed(f"the command in the terminal {self.log.stem} has the exit code {self.process.returncode}")

    def interrupt(self):
        if self.is_busy():
            os.killpg(self.process.pid, signal.SIGINT)
            self.process.wait(TIMEOUT)

    def directory(self):
        if not self.state.exists():
            return self.folder / "work"
        return Path(self.state.read_text().splitlines()[-1].removeprefix("cd "))

    def shows(self, lines):
        """Whether the unseen output has these lines in their order. If so, they count as seen."""
        output = self.log.read_text(errors="replace")
        position = self.position
        for line in filter(str.strip, lines.splitlines()):
            pieces = (r"\s+".join(map(re.escape, piece.split())) for piece in line.split("..."))
            # `15` must not match `150`.
            pattern = r"(?<!\w)" * line.strip()[0].isalnum() + ".*?".join(pieces) + r"(?!\w)" * line.strip()[-1].isalnum()
            found = re.compile(pattern).search(output, position)
            if not found:
                return False
            position = found.end()

        self.position = position
        return True


class Reader:
    """Does what the blocks of a page say."""

    def __init__(self, folder):
        self.folder = folder
        self.terminals = {}
        self.main = self.terminal("main")
        self.command = None  # the latest shell block

    def terminal(self, name):
        return self.terminals.setdefault(name, Terminal(self.folder, name))

    def follow(self, block):
        if "file" in block.options:
            path = self.main.directory() / block.options["file"]
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(block.text)
        elif block.syntax == "sh" and "skip" not in block.options:
            self.command = block
            self.enter(block)
        elif "terminal" in block.options:
            self.watch(self.terminal(block.options["terminal"]), block.text)
        elif "output" in block.options:
            self.read_output(block.text)

    def enter(self, command):
        options = command.options
        terminal = self.terminal(options.get("terminal", "main"))
        if "terminal" in options and "install" not in options:
            terminal.interrupt()
            terminal.start(command.text, in_own_group=True)
        elif "poll" not in options and terminal.run(command.text) == ("fails" in options):
            raise StepFailed(f"the exit code is {terminal.process.returncode}")

    def read_output(self, lines):
        if "poll" in self.command.options:
            await_true(lambda: self.main.run(self.command.text) and self.main.shows(lines))
        else:
            self.watch(self.terminal(self.command.options.get("terminal", "main")), lines)

    def watch(self, terminal, lines):
        def has_appeared():
            was_busy = terminal.is_busy()
            if terminal.shows(lines):
                return True
            if not was_busy:
                raise StepFailed("the command has ended without these lines")
            return False

        await_true(has_appeared)


def await_true(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise StepFailed(f"these lines have not appeared within {TIMEOUT} s")
        time.sleep(POLL_INTERVAL)


def read_blocks(page, language):
    """Returns the blocks of a page that a reader of this language uses."""
    text = page.read_text()
    blocks = [
        Block(
            line=text.count("\n", 0, fence.start()) + 1,
            syntax=fence[1],
            options=dict(word.partition("=")[::2] for word in fence[2].split()),
            text=fence[3],
        )
        for fence in FENCE.finditer(text)
    ]

    for block in blocks:
        if not block.options.keys() <= OPTIONS or block.language not in (None, *LANGUAGES):
            sys.exit(f"{page}:{block.line}: the block has an unknown option")
    blocks = [block for block in blocks if block.language in (None, language)]
    for block, following in zip(blocks, [*blocks[1:], None]):
        if "poll" in block.options and not (following and "output" in following.options):
            sys.exit(f"{page}:{block.line}: no output follows this block")
    return blocks


def follow(page, blocks, folder):
    reader = Reader(folder)
    for block in blocks:
        try:
            reader.follow(block)
            for terminal in reader.terminals.values():
                if terminal is not reader.main:
                    terminal.check()
        except (StepFailed, subprocess.TimeoutExpired) as error:
            for log in sorted((folder / "terminals").glob("*.log")):
                print(f"---- terminal {log.stem} ----\n{log.read_text(errors='replace')[-6000:]}")
            sys.exit(f"{page}:{block.line}: {error}\n{block.text}")


def install(page, language, folder):
    """Installs the packages that the page needs."""
    def steps(page):
        return [block for block in read_blocks(page, language) if "install" in block.options]

    if steps(page):
        follow(page, steps(page), folder)
    elif language == "python":
        os.environ["PATH"] = f"{os.environ['CALLBOARD_SDK_VENV']}/bin:{os.environ['PATH']}"
    else:
        follow(INSTALL_PAGE, steps(INSTALL_PAGE), folder)
        # That page tells the reader to change to its directory in each terminal.
        (folder / "terminals/default.state").write_text((folder / "terminals/main.state").read_text())


def enter_own_home(folder):
    """Hides the nodes, data and settings of the real user, also from a terminal that was opened before."""
    home = folder / "home"
    home.mkdir(mode=0o700)
    (home / ".curlrc").write_text("silent\nshow-error\nfail-with-body\nwrite-out = \"\\n\"\n")

    variables = {"HOME": str(home), "CURL_HOME": str(home), "XDG_RUNTIME_DIR": str(home), "XDG_DATA_HOME": str(home / "data")}
    os.environ.update(variables, no_proxy="*")
    for state in (folder / "terminals").glob("*.state"):
        state.write_text(re.sub(rf"^declare -x ({'|'.join(variables)})=.*\n", "", state.read_text(), flags=re.M))


def main():
    page, language, *inside = sys.argv[1:]
    # A background job ignores Ctrl-C, and the terminals would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # Containers often set this, and a reader's shell does not. With it, `print` writes the newline separately, and a
    # line of another thread can come before that.
    os.environ.pop("PYTHONUNBUFFERED", None)

    if inside:
        folder = Path(inside[0])
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        enter_own_home(folder)
        follow(page, [block for block in read_blocks(Path(page), language) if "install" not in block.options], folder)
        return

    if language == "go":
        # The reader gets another home, but keeps these caches.
        for variable in ("GOCACHE", "GOMODCACHE"):
            os.environ[variable] = subprocess.check_output(["go", "env", variable], text=True).strip()

    with tempfile.TemporaryDirectory(prefix="callboard-page-") as name:
        folder = Path(name)
        (folder / "terminals").mkdir()
        (folder / "work").mkdir()
        install(Path(page), language, folder)

        as_root = [] if os.geteuid() == 0 else ["--map-root-user"]
        namespaces = ["unshare", *as_root, "--net", "--pid", "--mount-proc", "--kill-child"]
        # The shell is the first process of the namespace, and reaps the orphans of killed nodes.
        reaper = ["bash", "-c", '"$@"; exit', "bash"]
        sys.exit(subprocess.run([*namespaces, *reaper, sys.executable, __file__, page, language, name]).returncode)


if __name__ == "__main__":
    main()
