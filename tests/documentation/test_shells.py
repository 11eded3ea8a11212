"""No documented or printed command contains what bash and zsh read differently, or breaks at a path's space.

This needs neither shell's prompt; test_commands.py types the pages into both.
"""

import ast
import re

import pytest

from tests.documentation.clones import ROOT
from tests.documentation.pages import blocks

PAGES = sorted(path for pattern in ("*.md", "docs/**/*.md", "*/README.md") for path in ROOT.glob(pattern))
_QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\$\([^)]*\)|\\.|[^"])*\"""", re.DOTALL)
_HAZARDS = {
    r"(^|\s)#": "at zsh's prompt, # begins no comment",
    r"(^|\s)(?!\w+=)\S*\$(?!\(|\?|!)": "bash splits an unquoted variable, and zsh does not",
    r"\S\[|\[\S": "zsh takes brackets for a pattern, and fails if no file matches",
    r"(://|=)\S*[?*]": "zsh takes ? and * for a pattern, and fails if no file matches",
    r"\s=\w": "zsh replaces =name by the path of a program",
}
_PROGRAM = r"miniraft|etcd[cu]tl|kubectl|docker|openssl|chmod|chown|mkdir|rm|mv"
# A program with its arguments, up to the end of the clause. A \0 stands for a value that is filled in.
_PRINTED = re.compile(
    rf"(?:^\s*|[`'(]|: |&& )((?:{_PROGRAM})(?:-py|-certs)? (?:[^`'\n:;,()]|[:,]\S)+)", re.MULTILINE
)
_NEEDS_QUOTES = re.compile(r"(folder|file|_path|root|data_dir|peer_urls)\b", re.IGNORECASE)


def hazards(commands):
    """Returns what is wrong with typing these lines."""
    bare = _QUOTED.sub("Q", re.sub(r"<<-?'(\w+)'.*?^\1$", "", commands, flags=re.DOTALL | re.MULTILINE))
    return [why for pattern, why in _HAZARDS.items() if re.search(pattern, bare)]


def printed_hazards(source):
    """Yields the commands in a module's messages that have a comment, or an unquoted path or URL."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.JoinedStr):
            values = [ast.unparse(part.value) for part in node.values if not isinstance(part, ast.Constant)]
            text = "".join(part.value if isinstance(part, ast.Constant) else "\0" for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            values, text = [], node.value
        else:
            continue
        for found in _PRINTED.finditer(text):
            filled_in = values[text.count("\0", 0, found.start()) : text.count("\0", 0, found.end())]
            is_unquoted = any(
                _NEEDS_QUOTES.search(value) and not re.search("quote|shlex|shell_word", value)
                for value in filled_in
            )
            if is_unquoted or " # " in found[1]:
                yield node.lineno, found[1].replace("\0", "…")


@pytest.mark.parametrize(
    ("line", "is_safe"),
    [
        ("etcdctl get greeting  # prints hello", False),
        ("curl $TLS https://a", False),
        ("curl --cacert=${CA} https://a", False),
        ("curl https://a/health?serializable=true", False),
        ("pip install .[dev]", False),
        ("""ID=$(etcdctl member list | awk '{print $1}'); curl "${TLS[@]}" 'a?b=#' "$ID\"""", True),
    ],
)
def test_a_hazard_is_recognised(line, is_safe):
    assert (hazards(line) == []) == is_safe


def test_a_printed_hazard_is_recognised():
    assert list(printed_hazards('f"{folder} is in use: rm -r {folder}"')) == [(1, "rm -r …")]
    assert list(printed_hazards('f"{folder} is in use: rm -r {shlex.quote(folder)}"')) == []


def test_the_pages():
    found = [
        f"{page.name}:{block.line}: {why}"
        for page in PAGES
        for block in blocks(page.read_text())
        if block.kind in ("sh", "shell", "bash", "console")
        for why in hazards(block.typed)
    ]
    assert found == []


@pytest.mark.parametrize("name", ["docker-compose.yml", "docker-compose.four.yml", "docker-compose.five.yml"])
def test_the_header_of_a_compose_file(name):
    lines = re.findall(r"^#   (docker .*)", (ROOT / name).read_text(), re.MULTILINE)
    assert lines
    assert [line for line in lines if hazards(line) or "  " in line] == []


@pytest.mark.slow
def test_the_commands_in_messages():
    """A drill's solution begins with `cd`, and its paths and URLs are the drill's own."""
    files = [file for package in ("miniraft", "etcdctl_py") for file in (ROOT / package).rglob("*.py")]
    found = [
        f"{file.relative_to(ROOT)}:{line}: {command}"
        for file in files
        if "exercises" not in file.parts and re.search(rf"({_PROGRAM})\S* ", source := file.read_text())
        for line, command in printed_hazards(source)
    ]
    assert found == []
