"""Normalises the arguments of `EmbeddedEtcd`, which may come from a file or a variable. No I/O."""

from __future__ import annotations

from collections.abc import Mapping

from miniraft.embed.members import EXAMPLE


def text_of(value: object, argument: str) -> str:
    """Returns an argument as text, without a byte order mark and surrounding space. Raises ValueError."""
    if isinstance(value, bytes):
        try:
            value = value.decode()
        except UnicodeDecodeError:
            raise ValueError(f"{argument} is not UTF-8: decode it, and give the text") from None
    if not isinstance(value, str):
        raise ValueError(f"{argument} is of type {type(value).__name__}: give the text itself")  # noqa: TRY004
    # An invisible mark that only one instance's file has would give that instance another secret.
    return value.removeprefix("\ufeff").strip()


def members_of(value: object) -> dict[str, str]:
    """Returns addresses by name, from a mapping or a string like --initial-cluster. Raises ValueError."""
    if isinstance(value, Mapping):
        return {text_of(name, f"members: the name {name!r}"): address for name, address in value.items()}
    forms = f'write it like {EXAMPLE}, or like "a=10.0.0.1:2380,b=10.0.0.2:2380,c=10.0.0.3:2380"'
    if not isinstance(value, str | bytes):
        raise ValueError(f"members is of type {type(value).__name__}: {forms}")  # noqa: TRY004
    text, members = text_of(value, "members"), {}
    if text.startswith("{"):
        raise ValueError("members is a string with JSON: give json.loads(members)")
    for entry in text.replace("\n", ",").split(","):
        name, equals, address = (part.strip() for part in entry.partition("="))
        if name and not equals:
            raise ValueError(f"members: {name!r} is not name=host:port; {forms}")
        if name in members:
            raise ValueError(f"members: {name} is there twice; give each instance one address")
        if equals:  # members always talk by TLS
            members[name] = address.removeprefix("https://").removeprefix("http://")
    return members
