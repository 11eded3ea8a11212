"""In `raft/`, only its owner changes an attribute of `Raft`, and messages are built with named fields."""

import ast
import re
from pathlib import Path

import pytest

from miniraft.raft import message
from miniraft.raft.raft import Raft
from tests.raft.single import member

SOURCES = sorted(Path(message.__file__).parent.glob("*.py"))
CONSTANT = {"settings", "random", "member_id", "start_id", "removed_by"}
OWNERS = {
    attribute: owners.split(", ")
    for attributes, owners in re.findall(r"^ +(\w[\w, ]*?)  +(\w+\.py.*)$", Raft.__doc__, re.MULTILINE)
    for attribute in attributes.split(", ")
}


def assigned_attributes(source):
    """Yields each attribute of `Raft` that the source assigns to, itself or in one of its fields."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute | ast.Subscript) and not isinstance(node.ctx, ast.Load):
            first, *rest = re.findall(r"\w+", ast.unparse(node))
            if first == "raft":
                yield rest[0]
            elif first in OWNERS:  # as in `reads = raft.reads`
                yield first


def test_every_attribute_is_constant_or_has_an_owner():
    assert set(vars(member())) == CONSTANT | OWNERS.keys()


@pytest.mark.parametrize("file", SOURCES, ids=lambda file: file.name)
def test_only_the_owner_assigns_to_an_attribute(file):
    source = file.read_text()
    if file.name == "raft.py":
        source = re.sub(r"(?s)    def __init__.*?(?=    @property)", "", source).replace("self.", "raft.")
    assert {name for name in assigned_attributes(source) if file.name not in OWNERS.get(name, ())} == set()


@pytest.mark.parametrize("file", SOURCES, ids=lambda file: file.name)
def test_messages_are_built_with_named_fields(file):
    messages = {kind.__name__ for kind in message.Message.__subclasses__()}
    calls = [node for node in ast.walk(ast.parse(file.read_text())) if isinstance(node, ast.Call)]
    assert [ast.unparse(call) for call in calls if ast.unparse(call.func) in messages and call.args] == []
