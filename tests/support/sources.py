"""What a source file imports and calls."""

import ast
import functools
import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
# Clocks, randomness, sockets, threads, processes and files
IO_MODULES = {
    "aiohttp", "asyncio", "concurrent", "datetime", "fcntl", "glob", "grpc", "io", "lmdb", "multiprocessing",
    "os", "pathlib", "queue", "random", "sched", "secrets", "select", "selectors", "shutil", "signal",
    "socket", "socketserver", "ssl", "subprocess", "tempfile", "threading", "time", "uuid", "uvloop",
}  # fmt: skip
# Whatever starts a process that runs beside its caller, or signals one. `subprocess.run` waits for the end.
PROCESS_CALLS = re.compile(
    r"Popen|create_subprocess_\w+|fork(pty)?|exec[lv]p?e?|(posix_)?spawn[lvpe]*|killpg|send_signal|terminate"
)
IO_BUILTINS = {"open", "input", "print"}
STARTS_A_TASK = {"create_task", "ensure_future", "run_coroutine_threadsafe", "Thread", "InlineTask"}


class Source(NamedTuple):
    """The facts that the tests need about a file; parsed once."""

    imports: list  # (module, line, only for type checking)
    io_calls: list  # (line, built-in function)
    asserts: list  # lines
    process_calls: list  # (line, function)
    task_starters: list  # the functions that start a task or thread


@functools.cache
def read(path):
    tree = ast.parse(path.read_text())
    nodes = list(ast.walk(tree))
    for_types = {
        id(inner)
        for node in nodes
        if isinstance(node, ast.If) and ast.unparse(node.test) in ("TYPE_CHECKING", "typing.TYPE_CHECKING")
        for inner in ast.walk(node)
    }
    source = Source([], [], [], [], [*task_starters(tree)])
    for node in nodes:
        if isinstance(node, ast.Call) and controls_a_process(node.func):
            source.process_calls.append((node.lineno, ast.unparse(node.func)))
        if isinstance(node, ast.Import | ast.ImportFrom):
            place = (node.lineno, id(node) in for_types)
            source.imports.extend((module, *place) for module in modules(node, path))
        elif isinstance(node, ast.Assert):
            source.asserts.append(node.lineno)
        elif isinstance(node, ast.Call) and getattr(node.func, "id", "") in IO_BUILTINS:
            source.io_calls.append((node.lineno, node.func.id))
    return source


def task_starters(node, function=""):
    """Yields the name of the outermost function around each call that starts a task or thread."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Call):
            called = getattr(child.func, "attr", "") or getattr(child.func, "id", "")
            if called in STARTS_A_TASK:
                yield function
        is_function = isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef)
        yield from task_starters(child, function or (child.name if is_function else ""))


def controls_a_process(function):
    name = getattr(function, "attr", "") or getattr(function, "id", "")
    if name.startswith(("fork", "exec", "spawn", "kill")) and ast.unparse(function) != f"os.{name}":
        return False  # the names of our own methods too
    return name == "kill" or bool(PROCESS_CALLS.fullmatch(name))


def modules(node, path):
    """Yields the modules that an import statement names."""
    if isinstance(node, ast.Import):
        yield from (alias.name for alias in node.names)
        return
    assert node.level == 0, f"{path}:{node.lineno}: a relative import"
    for alias in node.names:
        inner = f"{node.module}.{alias.name}"
        is_module = (ROOT / inner.replace(".", "/")).with_suffix(".py").exists()
        yield inner if is_module or node.module == "miniraft" else node.module
