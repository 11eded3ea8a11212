"""Recognises advice that can lose data, which `doctor` must not give without a declared loss."""

import re

DESTRUCTIVE_TEXT = re.compile(
    r"member (?:remove|add) |remove this member|snapshot restore|with --force-new-cluster|kubectl delete"
    r"|an empty data directory|move (?:it|its|this) [a-z ]{0,20}away"
    r"|remove (?:its data directory|member/snap/db)"
)
