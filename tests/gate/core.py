"""Which tests belong to the core, the part of the suite that runs for every commit. core.txt lists them."""

from collections.abc import Collection, Mapping
from pathlib import Path

_MARKERS_FOR_THE_NIGHT = {"slow", "programs"}


def _read_rules() -> dict[str, bool]:
    lines = Path(__file__).with_suffix(".txt").read_text().splitlines()
    rules = [line for line in lines if line and not line.startswith("#")]
    return {rule.removeprefix("not "): not rule.startswith("not ") for rule in rules}


# For each start of an id, whether its tests are in the core
RULES = _read_rules()


def is_in_core(test: str, markers: Collection[str], rules: Mapping[str, bool] = RULES) -> bool:
    """The longest rule that fits decides. Without one, only quick and medium tests are in the core."""
    if not test.startswith(tuple(rules)):
        return _MARKERS_FOR_THE_NIGHT.isdisjoint(markers)
    return rules[max(filter(test.startswith, rules), key=len)]
