"""Types the manual's commands for kubectl and Helm."""

import re
import shlex

import yaml

from tests.chart.namespace import CHART

HELM, RECOVERY, FROM_BITNAMI, UPGRADE = (
    (CHART.parent / "docs" / "operating" / f"{name}.md").read_text()
    for name in ("helm", "recovery", "from-bitnami", "upgrade-old-releases")
)


def block(page, words):
    """Returns the only block that has these words in its text or title."""
    (found,) = [
        block for block in re.findall(r"^```\w+( .*?)^```", page, re.DOTALL | re.MULTILINE) if words in block
    ]
    return found.partition("\n")[2].replace("\\\n", "")


def values_in(page, words):
    return yaml.safe_load(block(page, words))


def follow(release, command):
    """Runs a command from a log, a refusal or the manual, and returns its output."""
    return "".join(_follow_one(release, part) for part in command.split(" && "))


def _follow_one(release, command):
    if command.startswith("mv "):
        source, target = (release.namespace.home / name for name in command.split()[1:])
        source.replace(target)
        return ""
    command, _, file = command.replace("./chart", shlex.quote(str(CHART))).partition(" > ")
    program, *arguments = shlex.split(command)
    output = {"kubectl": release.namespace.kubectl, "helm": release.namespace.helm}[program](*arguments)
    if file:
        (release.namespace.home / file).write_text(output)
    return output


def follow_manual(release, words, page=HELM, **placeholders):
    """Runs the block of the manual that has these words, and returns the output."""
    text = block(page, words)
    for name, value in placeholders.items():
        text = text.replace(name, shlex.quote(str(value)))
    return "".join(follow(release, command) for command in text.splitlines())
