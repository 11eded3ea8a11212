"""The documentation site builds, and broken links or missing descriptions fail the build."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from docs.tools import build, client_reference, reference
from tests.documentation.pages import headings
from tests.support.requirements import require_package

ROOT = Path(__file__).parents[2]
BESIDE_CODE = ("certs", "benchmarks", "tests")
OUTSIDE_DOCS = [
    "README.md",
    "CONTRIBUTING.md",
    "CHANGELOG.md",
    *(f"{name}/README.md" for name in BESIDE_CODE),
]


@pytest.mark.programs
@pytest.mark.timeout(600)
def test_it_builds_without_a_warning(tmp_path, monkeypatch, capfd):
    require_package("zensical")
    monkeypatch.setattr(build, "PREPARED", tmp_path / "docs")
    assert build.main() == 0, capfd.readouterr()
    pages = {str(path.relative_to(tmp_path / "site")) for path in (tmp_path / "site").rglob("*.html")}
    assert {
        "index.html",
        "learning/guide.html",
        "reference/commands/flags.html",
        "reference/commands/backup.html",
        "reference/log-messages.html",
        "reference/metrics.html",
    } <= pages
    flags = (tmp_path / "site" / "reference" / "commands" / "flags.html").read_text()
    assert "--election-timeout" in flags
    assert "etcd_server_has_leader" in (tmp_path / "site" / "reference" / "metrics.html").read_text()
    client = (tmp_path / "site" / "reference" / "client.html").read_text()
    assert set(re.findall(r'href="#([^"]+)"', client)) <= set(re.findall(r'id="([^"]+)"', client))
    recipes = (tmp_path / "site" / "programming" / "client.html").read_text()
    assert 'href="../reference/client.html">API reference' in recipes

    (tmp_path / "docs" / "learning" / "guide.md").write_text("# Why\n\n[nowhere](nothing.md)\n")
    done = subprocess.run(
        [sys.executable, "-m", "zensical", "build", "--strict", "--config-file", tmp_path / "mkdocs.yml"],
        capture_output=True,
        timeout=500,
    )
    assert done.returncode != 0, "a broken link must fail the build"


def test_the_reference_of_commands_is_what_the_code_gives():
    stored = {file.name: file.read_text() for file in reference.COMMAND_PAGES.glob("*.md")}
    assert stored == reference.command_pages(), "run: python -m docs.tools.reference"


def test_the_site_has_a_page_for_each_command():
    pages = {name: "\n".join(lines()) for name, lines in reference.SITE_COMMAND_PAGES.items()}
    assert "`--keep`" in pages["reference/commands/backup.md"]
    assert "## member add" in pages["reference/commands/etcdctl-py.md"]
    assert "| `slow fdatasync` | The disk is too slow. |" in reference.log_messages()


def test_the_glossary_is_generated_from_the_web_uis_definitions():
    page = reference.GLOSSARY_PAGE.read_text()
    assert page == reference.glossary(), "run: python -m docs.tools.reference"
    assert "quorum" in headings(page)


def test_a_missing_description_fails_the_build(monkeypatch):
    flag = reference.FLAGS["name"]
    monkeypatch.setitem(reference.FLAGS, "name", flag._replace(meaning=" "))
    with pytest.raises(reference.Undescribed, match="--name is not described"):
        list(reference.server_flags())
    monkeypatch.delitem(reference.VARIABLES, "NO_COLOR")
    with pytest.raises(reference.Undescribed, match="the variable NO_COLOR is not described"):
        list(reference.environment())


@pytest.mark.medium
def test_the_reference_of_the_client_has_signatures_docstrings_and_attributes():
    page = "\n".join(client_reference.page())
    assert ") -> KeyValue | None\n```\n\nReads one key; None if it does not exist." in page
    assert "#### Lock.acquire *waits* " in page
    assert "#### Client.lock {" in page
    assert "next(timeout: float | None = None) -> Event | None" in page
    assert "| `token` | <code>int</code> | fencing token" in page


@pytest.mark.parametrize(
    "page", OUTSIDE_DOCS + sorted(str(path.relative_to(ROOT)) for path in (ROOT / "docs").rglob("*.md"))
)
def test_links_work_on_code_hosts(page):
    text = (ROOT / page).read_text()
    for link in re.findall(r"\]\(([^)\s]+)\)", text):
        if "://" in link:
            continue
        path, _, anchor = link.partition("#")
        target = (ROOT / page).parent / path if path else ROOT / page
        assert target.exists(), link
        assert not anchor or anchor in headings(target.read_text()), link
