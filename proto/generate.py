"""Generates miniraft/pb from proto/: run `make proto` after changing a .proto file.

Of each module that protoc generates, only the imports and the serialized .proto file are kept;
`miniraft/pb/pool.py` creates the classes from it and explains why. The type stubs are protoc's.

`--check` generates into a temporary folder and fails if miniraft/pb is out of date.
"""

from __future__ import annotations

import filecmp
import re
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent
PACKAGE = ROOT.parent / "miniraft" / "pb"


def generate(output: Path) -> list[Path]:
    """Writes the modules and stubs of every .proto file below `output`; returns their paths."""
    from grpc_tools import protoc

    sources = sorted(str(path.relative_to(ROOT)) for path in ROOT.rglob("*.proto"))
    status = protoc.main(["protoc", f"-I{ROOT}", f"--python_out={output}", f"--pyi_out={output}", *sources])
    if status != 0:
        raise SystemExit(f"protoc failed with status {status}")
    modules = sorted((output / "miniraft" / "pb").glob("*_pb2.py*"))
    for module in modules:
        if module.suffix == ".py":
            module.write_text(adapt(module.read_text()))
    return modules


def adapt(source: str) -> str:
    """Returns a module that defines the same messages as protoc's, but in miniraft's pool."""
    (name,) = re.findall(r"^# source: (.*)$", source, re.MULTILINE)
    (serialized,) = re.findall(r"\.AddSerializedFile\((.*)\)$", source, re.MULTILINE)
    imports = re.findall(r"^from miniraft\.pb import (\w+)", source, re.MULTILINE)
    return (
        f'"""Generated from proto/{name} by `make proto`. Do not edit."""\n\n'
        f"from miniraft.pb import {', '.join(sorted([*imports, 'pool']))}\n\n"
        f"DESCRIPTOR = pool.define(globals(), {serialized})\n"
    )


def main() -> None:
    """Generates, or with `--check` compares."""
    check = "--check" in sys.argv[1:]
    with tempfile.TemporaryDirectory() as directory:
        modules = generate(Path(directory))
        stale = []
        for module in modules:
            target = PACKAGE / module.name
            if not target.exists() or not filecmp.cmp(module, target, shallow=False):
                stale.append(module.name)
                if not check:
                    target.write_text(module.read_text())
    if check and stale:
        raise SystemExit(f"stale: {', '.join(stale)}; run `make proto`")


if __name__ == "__main__":
    main()
