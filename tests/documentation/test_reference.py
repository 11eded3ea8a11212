"""The reference pages agree with the code, and the manual's lists have every page."""

import re

from miniraft.api.operations import OPERATIONS
from miniraft.cli import failure
from tests.documentation.clones import ROOT
from tests.documentation.pages import headings

DOCS = ROOT / "docs"
SOURCES = [file for package in ("miniraft", "etcdctl_py") for file in (ROOT / package).rglob("*.py")]


PRINTED_BY_RELEASES = {
    "operating/backups.md": ["s3"],
    "operating/certificates.md": ["create-certificates", "renew-certificates", "rotate-the-authority"],
    "operating/docker.md": ["quorum-loss"],
    "operating/does-not-start.md": [""],
    "operating/helm-repairs.md": ["quorum-loss", "replace-a-lost-node"],
    "operating/helm.md": ["certificates", "quorum-loss", "replace-a-lost-node"],
    "operating/members.md": [
        "add-or-remove-a-member",
        "change-an-ip-address-or-peer-url",
        "fix-a-cluster-id-mismatch",
    ],
    "operating/recovery.md": [
        "recover-from-quorum-loss",
        "replace-a-member",
        "restore-a-backup",
        "restore-rescued-data",
    ],
    "operating/undo.md": [""],
    "operating/upgrade-old-releases.md": ["compose-volumes"],
    "reference/limits.md": ["database-space-exceeded"],
}


def rows(page):
    """Returns the texts in backticks of the first two cells of each row."""
    found = re.findall(r"^\| (`.*?) \| (.*)$", (DOCS / "reference" / page).read_text(), re.MULTILINE)
    return [[re.findall("`(.*?)`", cell) for cell in row] for row in found]


MESSAGES = [message for messages, _ in rows("errors.md") for message in messages]


def test_each_message_in_the_index_is_in_the_code():
    code = re.sub(r'"\n\s*f?"', "", "".join(file.read_text() for file in SOURCES))
    assert {"no leader", "slow request"} <= set(MESSAGES)
    assert [
        text for text in MESSAGES if not re.search(".+".join(map(re.escape, text.split("…"))), code)
    ] == []


def test_each_error_that_needs_advice_is_in_the_index():
    assert {message.removeprefix("etcdserver: ") for message in failure._ADVICE} - set(MESSAGES) == set()


def test_the_json_api_lists_its_paths():
    listed = {start + name for (start, *_), names in rows("json-api.md") for name in names if start[0] == "/"}
    assert listed == {f"/v3/{path}" for operation in OPERATIONS for path in operation.json}


def test_the_pages_and_sections_that_the_programs_name_exist():
    named = {
        found
        for file in SOURCES
        for found in re.findall(r"docs/([\w/-]+\.md)(?:#([\w-]+)|, ([A-Z][\w ]+)\))?", file.read_text())
    }
    # Released programs print these.
    named |= {
        ("undo.md", "", "I deleted something"),
        ("members.md", "", ""),
        ("helm.md", "", ""),
        ("operating/from-bitnami.md", "", "With a snapshot"),
        ("operating/certificates.md", "", "Rotate the authority"),
        ("operating/helm.md", "from-chart-050-or-earlier", ""),
        ("operating/upgrade.md", "compose-volumes", ""),
        ("certificates.md", "", "Rotate the authority"),
        ("guide.md", "", "Backup and restore"),
    }
    named |= {(page, anchor, "") for page, anchors in PRINTED_BY_RELEASES.items() for anchor in anchors}
    for page, anchor, heading in named:
        found = headings((DOCS / page).read_text())
        assert (anchor or heading.lower().replace(" ", "-")) in {"", *found}, (page, anchor, heading)


def test_the_index_and_the_navigation_have_every_page():
    pages = {"install.md", *(str(page.relative_to(DOCS)) for page in DOCS.glob("*/*.md"))}
    pages = {page for page in pages if "Earlier releases print this path" not in (DOCS / page).read_text()}
    for file in ("index.md", "tools/mkdocs.yml"):
        assert pages - set(re.findall(r"[\w/-]+\.md", (DOCS / file).read_text())) == set(), file
