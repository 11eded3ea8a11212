"""Types the manual's commands for kubectl and Helm."""

import shlex
from itertools import groupby

import yaml

from tests.chart.namespace import CHART
from tests.documentation.pages import blocks, procedure

HELM, REPAIRS = "helm.md", "helm-repairs.md"
FROM_BITNAMI, UPGRADE = "from-bitnami.md", "upgrade.md"


def values_in(page):
    """Returns the values in the only YAML block of a page."""
    text = (CHART.parent / "docs" / "operating" / page).read_text()
    (values,) = [block.text for block in blocks(text) if block.kind == "yaml"]
    return yaml.safe_load(values)


def follow(release, command):
    """Runs a command from a log, a refusal or the manual, and returns its output."""
    line = " ".join(part.removesuffix("\\").strip() for part in command.splitlines())
    return "".join(_follow_one(release, part) for part in line.split(" && "))


def _follow_one(release, command):
    if command.startswith("mv "):
        source, target = (release.namespace.home / name for name in command.split()[1:])
        source.replace(target)
        return ""
    command, _, file = command.replace("./chart", shlex.quote(str(CHART))).partition(" > ")
    programs, output = {"kubectl": release.namespace.kubectl, "helm": release.namespace.helm}, ""
    for is_pipe, words in groupby(shlex.split(command), lambda word: word == "|"):
        if not is_pipe:
            program, *arguments = words
            output = programs[program](*arguments, stdin=output)
    if file:
        (release.namespace.home / file).write_text(output)
    return output


def follow_manual(release, heading, page=HELM, **placeholders):
    """Runs all commands under a heading of the manual, and returns their output."""
    output = ""
    for command in procedure(page, heading):
        filled_in = command
        for name, value in placeholders.items():
            filled_in = filled_in.replace(name, shlex.quote(str(value)))
        output += follow(release, filled_in)
    return output
