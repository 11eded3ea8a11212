"""Chooses the test files that a change can affect, from the text of the files. No I/O.

A file uses the modules that it imports. Tests also start programs, so a test uses each module, program and
command of `miniraft` that one of its strings names.
"""

import ast
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from pathlib import PurePosixPath
from typing import NamedTuple

from miniraft.cli.overview import COMMANDS

# Where a part is tested, besides the directory of its own name
_TESTED_IN = {
    "miniraft/view/": ("learn/cluster/", "learn/playground/"),
    "miniraft/local/": ("learn/cluster/",),
    "miniraft/learn/lab/": ("learn/drills/", "kubernetes/"),
    "miniraft/server/": ("e2e/",),
    "miniraft/member/": ("sim/", "lifecycle/"),
    "miniraft/member/healing/": ("e2e/", "chart/"),
    "miniraft/member/identity/": ("e2e/",),
    "miniraft/datadir/": ("lifecycle/", "promises/"),
    "miniraft/compose/": ("e2e/test_compose",),
    "miniraft/client/": ("contention/", "operations/", "late_writes/"),
    "miniraft/common/procedures.py": ("e2e/",),
    "miniraft/tools/doctor/": ("e2e/test_compose_advice.py",),
    "etcdctl_py/": ("late_writes/",),
    "miniraft/raft/": ("sim/", "search/"),
    "miniraft/api/": ("conformance/", "foreign/"),
    "miniraft/storage/": ("conformance/",),
    "miniraft/etcd_files/": ("tools/migrate/", "tools/open/", "tools/rescue/"),
    "miniraft/cli/": ("etcdctl_py/", "tools/test_"),
    "miniraft/tools/": ("tools/test_",),
    "docs/": ("documentation/",),
    "docs/operating/docker.md": ("e2e/test_compose.py",),
    "README.md": ("documentation/", "e2e/test_compose.py"),
    "CHANGELOG.md": ("promises/test_public_names.py", "documentation/test_site.py"),
    "CONTRIBUTING.md": ("documentation/test_site.py",),
    ".github/": ("release/",),
}
_PARTS = ("miniraft/", "certs/", "benchmarks/", "chart/", "tests/", *_TESTED_IN)
# These read the source, the docs or the list of files, instead of importing them.
_READERS = ("tests/test_", "tests/promises/", "tests/documentation/", "tests/regressions/")
_PROGRAMS = {
    "etcdctl-py": "etcdctl_py",
    "etcdutl-py": "miniraft.tools.migrate.etcdutl",
    "miniraft-certs": "miniraft.certs",
    **{name: command.module for name, command in COMMANDS.items()},
}


class Choice(NamedTuple):
    near: dict[str, str]  # the files of which all tests run, each with the reason
    far: set[str]  # those of which the quick tests run


def affects_everything(path: str) -> bool:
    """True also for a file of which nothing is known."""
    return not path.startswith(_PARTS) or path in ("tests/conftest.py", "miniraft/__init__.py")


def choose(changed: Iterable[str], texts: Mapping[str, str]) -> Choice:
    """`texts` has all Python files, by their paths."""
    changed = sorted(changed)
    texts = dict.fromkeys((path for path in changed if path.endswith(".py")), "") | dict(
        texts
    )  # deleted ones
    importers, users = _tables(texts)
    tests = [path for path in texts if re.fullmatch(r"tests/(.*/)?test_\w+\.py", path) and texts[path]]
    near, far = {}, {test for test in tests if test.startswith(_READERS)}
    for path in changed:
        modules = {path} if path in texts else _readers_of(path, texts)
        direct = _closure(modules, users if path.startswith("tests/") else importers, within="tests/")
        places = _places(path)
        for test in tests:
            if test == path:
                near[test] = "changed"
            elif test in direct:
                near.setdefault(test, f"using {path}")
            elif test.startswith(places):
                near.setdefault(test, f"the tests of {PurePosixPath(path).parent}/")
        far |= _closure(modules, users).intersection(tests)
    return Choice(near, far - set(near))


def _places(path: str) -> tuple[str, ...]:
    first, *rest = path.split("/")
    if len(rest) > 2 and rest[0] in ("learn", "tools"):  # these only group packages
        rest[0] += f"/{rest[1]}"
    if first == "tests":  # Data and plugins serve their directory; of other modules the users are known.
        is_imported = path.endswith(".py") and rest[-1] not in ("conftest.py", "sitecustomize.py")
        return () if is_imported else (f"tests/{rest[0]}/",)
    others = [place for start, places in _TESTED_IN.items() if path.startswith(start) for place in places]
    return tuple(f"tests/{place}" for place in (f"{rest[0] if first == 'miniraft' else first}/", *others))


def _readers_of(path: str, texts: Mapping[str, str]) -> set[str]:
    """The modules that may read a file: the tests that name it, and those of the package that it is in."""
    name = PurePosixPath(path).name
    found = {file for file, text in texts.items() if file.startswith("tests/") and name in text}
    for directory in PurePosixPath(path).parents:
        if f"{directory}/__init__.py" in texts:
            return found | {file for file in texts if PurePosixPath(file).parent == directory}
    return found


def _closure(start: set[str], users: Mapping[str, set[str]], within: str = "") -> set[str]:
    found, waiting = set(start), list(start)
    while waiting:
        new = {user for user in users[waiting.pop()] - found if user.startswith(within)}
        found |= new
        waiting += new
    return found


def _tables(texts: Mapping[str, str]) -> tuple[dict[str, set[str]], dict[str, set[str]]]:
    """For each file: those that import it by name, and all that use it."""
    files = {path.removesuffix(".py").removesuffix("/__init__").replace("/", "."): path for path in texts}
    importers, users = defaultdict(set), defaultdict(set)
    for path, text in texts.items():
        try:
            nodes = list(ast.walk(ast.parse(text)))
        except SyntaxError:  # the linter reports it
            continue
        imported = set(_imported(nodes))
        for name in imported & files.keys():
            importers[files[name]].add(path)
        for name in imported.union(_named(path, nodes)):
            parts = name.split(".")
            for module in {".".join(parts[:count]) for count in range(1, len(parts) + 1)} & files.keys():
                users[files[module]].add(path)
        for other in _used_without_a_name(path, texts):
            users[other].add(path)
    return importers, users


def _imported(nodes: list[ast.AST]) -> Iterator[str]:
    for node in nodes:
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (node.module or "", *(f"{node.module}.{alias.name}" for alias in node.names))


def _named(path: str, nodes: list[ast.AST]) -> Iterator[str]:
    if path == "miniraft/cli/overview.py":  # or whatever starts a member would use all commands
        return
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
            names = [node.value.partition(":")[0]]  # or "module:name", in a table of commands
            if path.startswith("tests/"):
                names = [_PROGRAMS.get(word, word) for word in re.findall(r"[\w.-]+", node.value)]
            yield from (f"{name}.__main__" for name in names)


def _used_without_a_name(path: str, texts: Mapping[str, str]) -> Iterator[str]:
    """A test uses the conftest.py above it; a package that computes imports may use all of itself."""
    directory = PurePosixPath(path).parent
    if path.startswith("tests/"):
        if PurePosixPath(path).name.startswith("test_"):
            yield from (f"{above}/conftest.py" for above in PurePosixPath(path).parents)
    elif path == "etcdctl_py/cli.py" or ("import_module(" in texts[path] and directory.name != "miniraft"):
        yield from (other for other in texts if other.startswith(f"{directory}/"))
