"""Runs all commands of the documentation, in order.

They run in a fresh clone and in a separate network namespace, so that the ports on the page are always free.
The clone's path has a space. The README is typed into bash and zsh, and each other page into zsh, or into the
shell that MINIRAFT_SHELL names.
"""

import functools
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.cli.overview import COMMANDS
from tests.documentation.clones import ENVIRONMENT, ROOT, make_clone, run_typist, type_in
from tests.documentation.environments import prepare_environment
from tests.documentation.pages import blocks, procedure, recipe
from tests.support.real_etcd import real_binary
from tests.support.requirements import require, require_program

PAGES = ["README.md", *sorted(str(path.relative_to(ROOT)) for path in (ROOT / "docs").rglob("*.md"))]
# No block of these pages is run with its page, so their blocks need no title.
FOR_OTHER_MACHINES = ("recovery", "helm", "helm-repairs", "from-bitnami", "upgrade")
BY_HAND = "Three members with TLS"
CLIENT = "docs/programming/client.md"
MIGRATION = "tests/documentation/before_migration/one_member.md"
RESTORE_BY_HAND = "tests/documentation/exercises/restore_by_hand.md"
pytestmark = [pytest.mark.real_time, pytest.mark.timeout(1800)]
# All child processes are killed with the first one, whatever happens to the test.
_IN_NAMESPACE = ("unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")
_READY = "ready to serve client requests"
_WITH_LOOPBACK = """
import fcntl, os, socket, struct, sys
with socket.socket() as any_socket:
    fcntl.ioctl(any_socket, 0x8914, struct.pack("16sH14x", b"lo", 1))  # SIOCSIFFLAGS, IFF_UP
os.execvp(sys.argv[1], sys.argv[1:])
"""


@pytest.fixture(scope="module")
def clone(tmp_path_factory, other_programs):
    """A clone in which `make cluster` needs no installation, because the namespace has no network access."""
    wrapper = subprocess.run([*_IN_NAMESPACE, "true"], capture_output=True, timeout=300)
    require(wrapper.returncode == 0, "a network namespace", "run as root or allow user namespaces, on Linux")
    directory = tmp_path_factory.mktemp("fresh") / "my projects" / "miniraft"
    make_clone(directory)
    prepare_environment(directory)
    return directory


def run_page(clone, *arguments, shell=""):
    """Runs a page or section in a network namespace of its own."""
    environment = ENVIRONMENT
    if {MIGRATION, "Backup and restore"} & set(arguments):
        environment = environment | {"PATH": f"{real_binary('etcd').parent}:{environment['PATH']}"}
    if CLIENT in arguments:  # its reader has installed miniraft with pip
        environment = environment | {"PATH": f"{clone}/.venv/bin:{environment['PATH']}"}
    wrapper = (*_IN_NAMESPACE, sys.executable, "-c", _WITH_LOOPBACK)
    type_in(clone, environment, *arguments, wrapper=wrapper, shell=shell)


def sections(page):
    """Returns the sections of a page that have commands to run."""
    found = [
        block.section
        for block in blocks((ROOT / page).read_text())
        if block.kind in ("sh", "console") and not block.title
    ]
    return [(page, section) for section in dict.fromkeys(found) if section]


@pytest.mark.parametrize("shell", ["bash", "zsh"])
def test_the_readme(clone, shell):
    run_page(clone, "README.md", shell=shell)


@pytest.mark.parametrize(
    "page",
    [
        "docs/learning/first-cluster.md",
        "docs/learning/guide.md",
        RESTORE_BY_HAND,
        "docs/reference/json-api.md",
        "docs/reference/errors.md",
        "docs/operating/monitoring.md",
        MIGRATION,
        "docs/operating/backups.md",
        "docs/operating/doctor.md",
        "docs/operating/du.md",
        "docs/learning/drills.md",
        "tests/documentation/exercises/restore_drill.md",
    ],
)
def test_a_whole_page(clone, page):
    run_page(clone, page)


@pytest.mark.parametrize(
    ("page", "section"),
    [
        *sections(CLIENT),
        *(found for found in sections("docs/operating/members.md") if found[1] != BY_HAND),
        *sections("docs/operating/certificates.md"),
    ],
)
def test_an_independent_section(clone, page, section):
    run_page(clone, page, section)


def test_three_members_by_hand_as_reached_from_the_readme(clone, tmp_path):
    """That reader skips the top of the page, and may have `make cluster` running."""
    section = (ROOT / "docs/operating/members.md").read_text().partition(f"## {BY_HAND}")[2]
    page = tmp_path / "members.md"
    page.write_text(f"```sh\nmake cluster\n```\n## {BY_HAND}{section}")
    run_page(clone, page, BY_HAND)


def test_three_machines_form_a_cluster_and_start_again(clone, tmp_path):
    """Each machine is a directory and a loopback address."""
    create, choose, start, *connect, check = procedure("members.md", "On three machines")
    lines = [". .venv/bin/activate", create, *connect]
    for name in ("m1", "m2", "m3"):
        lines.append(f"mkdir -p {name}/tls && cp cluster-tls/{{ca.crt,peer-ca.crt,{name}-*}} {name}/tls")
    for later_flag in ("", "--initial-cluster-state=existing"):
        for number in "123":
            own = choose.replace("m1", f"m{number}").replace("10.0.0.1", f"10.0.0.{number}")
            lines.append(f"(cd m{number}; {own}; exec {start} {later_flag} 2>log) & echo $! > m{number}/pid")
        lines += [
            f"until grep -qs '{_READY}' m1/log && grep -qs '{_READY}' m2/log && grep -qs '{_READY}' m3/log; "
            "do sleep 0.1; done",
            f"test \"$({check} 2>&1 | grep -c 'is healthy')\" = 3",
            "cat m?/pid | xargs kill; wait; rm m?/log",
        ]
    page = tmp_path / "page.md"
    page.write_text("```sh\n" + "\n".join(lines).replace("10.0.0.", "127.0.1.") + "\n```\n")
    run_page(clone, page)


def test_backup_and_restore_with_the_real_tools(clone, tmp_path):
    page = tmp_path / "page.md"
    page.write_text(re.sub(r"(etcd[cu]tl)-py", r"\1", (ROOT / RESTORE_BY_HAND).read_text()))
    run_page(clone, page, "Backup and restore")


def test_a_ca_is_extended_as_the_manual_says(clone, tmp_path):
    require_program("openssl")
    for_clients = recipe("certificates.md", "openssl x509").strip()
    for_peers = re.sub(r"\bca\.", "peer-ca.", for_clients).replace("client.crt", "n1-peer.crt")
    page = tmp_path / "page.md"
    page.write_text(
        '```sh\nmake cluster\neval "$(.venv/bin/miniraft cluster env)"\ncd cluster-data/certs\n'
        f"{for_clients}\n{for_peers}\nminiraft cluster restart n1\netcdctl-py endpoint health\n```\n"
        "<!-- `client.crt` prints client.crt: OK -->\n<!-- `n1-peer.crt` prints n1-peer.crt: OK -->\n"
        "<!-- `endpoint health` prints is healthy -->\n"
    )
    run_page(clone, page)


def test_a_killed_leader_is_started_without_its_name(clone, tmp_path):
    page = tmp_path / "page.md"
    page.write_text(
        '```sh\nmake cluster\neval "$(.venv/bin/miniraft cluster env)"\n```\n\n```console\n'
        "$ miniraft cluster kill leader\nn1 killed: kill -9 54\n"
        "$ miniraft cluster start\nn1 started: pid 107\n```\n"
    )
    run_page(clone, page)


def test_the_gateway_forwards_a_write(clone, tmp_path):
    page = (ROOT / "docs/reference/networking.md").read_text()
    (gateway,) = (block.text for block in blocks(page) if block.section == "Gateway")
    exercise = tmp_path / "page.md"
    exercise.write_text(
        "```sh\n. .venv/bin/activate\nminiraft\n"
        + re.sub(r"--endpoints=\S+", "--endpoints=localhost:2379", gateway)
        + "```\n\n```console\n$ etcdctl-py --endpoints=127.0.0.1:23790 put greeting hello\nOK\n```\n"
    )
    run_page(clone, exercise)


def test_du_shows_that_history_outweighs_a_larger_value(clone, tmp_path):
    page = tmp_path / "page.md"
    page.write_text(
        '```sh\nmake cluster\neval "$(.venv/bin/miniraft cluster env)"\n'
        'etcdctl-py put /example-app/settings "a value that is written once"\n'
        'for n in 1 2 3 4 5 6 7 8 9; do etcdctl-py put /example-lock/leader "holder $n"; done\n'
        "miniraft du\n```\n\n```text\n"
        "1     28 B    224 B          9  ██░░░░░░░░░░░░░░░░░░  /example-lock/\n"
        "1     49 B      0 B          1  ████                  /example-app/\n```\n"
    )
    run_page(clone, page)


PROGRAMS = {
    "miniraft": "miniraft",
    "etcdctl-py": "etcdctl_py",
    "etcdctl": "etcdctl_py",
    "etcdutl": "miniraft.tools.migrate.etcdutl",
    "etcdutl-py": "miniraft.tools.migrate.etcdutl",
}
OTHERS_PROGRAMS = (
    "cat",
    "cd",
    "cp",
    "curl",
    "diff",
    "docker",
    "echo",
    "export",
    "git",
    "gunicorn",
    "head",
    "helm",
    "install",
    "journalctl",
    "kind",
    "kubectl",
    "make",
    "mkdir",
    "mv",
    "openssl",
    "pip",
    "printf",
    "python3",
    "ssh",
    "systemctl",
    "touch",
    "uvicorn",
    "uwsgi",
)


@functools.cache
def help_text(module, *words):
    return subprocess.check_output(
        [sys.executable, "-m", module, *words], text=True, timeout=300, env=ENVIRONMENT
    )


def check_flags(command):
    """Checks that the program's help lists every flag of the command."""
    command = re.sub(r"\\?\n *", " ", command.strip())
    command = re.sub(r"^for .*?; do (.*); done$", r"\1", command)
    if command.startswith("kubectl") and " && " in command:
        for part in command.split(" && "):
            check_flags(part)
        return
    evaluated = re.match(r'(?:eval "|[A-Z_]+=)\$\((.*?)\)', command)
    without_variable = re.sub(r"^[A-Z_]+=\S* ", "", evaluated[1] if evaluated else command)
    program, *words = shlex.split(without_variable, comments=True)
    if program == "kubectl" and "--" in words:
        program, *words = words[words.index("--") + 1 :]
    if (program, *words[:1]) == ("sh", "-c"):
        check_flags(words[1])
        return
    if program in OTHERS_PROGRAMS or program.endswith("/pip"):
        return
    named = [word for word in words if not word.startswith("-")]
    flags = {word.partition("=")[0] for word in words if word.startswith("--")}
    if program == "miniraft":
        depth = 2 if named[:1] == ["gateway"] else 1  # its flags belong to `gateway start`
        named = named[:depth] if words and words[0] in COMMANDS else ["--name=any"]
    asked = [[*named, "--help"]]
    if program.startswith("etcdctl"):
        asked.append(["options"])  # global flags
    known = "".join(help_text(PROGRAMS[program], *words) for words in asked)
    assert [flag for flag in flags if not re.search(rf"{flag}\b", known)] == [], command


@pytest.mark.parametrize("page", [page for page in PAGES if page.startswith("docs/learning/")])
def test_a_learning_page_hides_no_output_in_a_comment(page):
    hidden = [
        command.text
        for block in blocks((ROOT / page).read_text())
        if block.notes
        for command in block.commands
        if command.prints
    ]
    assert hidden == []


def test_a_wrong_page_is_detected(tmp_path):
    page = tmp_path / "page.md"
    for line, problem in (
        ("echo a\n```\n<!-- `echo` prints a -->", ""),
        ("echo a\n```\n<!-- `echo` prints b -->", "did not print ['b']"),
        ("false\n```", "ended with 1"),
        ("echo a\n```\n<!-- `echo` is refused: a -->", "ended with 0"),
        ("echo a\n```\n\n```text\nb\n```", "actual output"),
    ):
        page.write_text(f"```sh\n{line}\n")
        done = run_typist(tmp_path, ENVIRONMENT, page)
        assert (problem in done.stdout) if problem else (done.returncode == 0), done.stdout


def test_a_block_under_a_numbered_step_is_run(tmp_path):
    page = tmp_path / "page.md"
    step = "1. A\n\n    ```sh\n    echo 'a\n    z' | tr -d '\\n'\n    ```\n    <!-- `echo` prints {} -->\n"
    for expected, is_true in (("az", True), ("b", False)):
        page.write_text(step.format(expected))
        done = run_typist(tmp_path, ENVIRONMENT, page)
        assert (done.returncode == 0) == is_true, done.stdout


def test_a_transcript_must_show_the_whole_output(tmp_path):
    page = tmp_path / "page.md"
    for shown, is_true in (("n2\nup", True), ("n1", False)):
        page.write_text(f"```console\n$ echo n1; echo up\n{shown}\n```\n")
        done = run_typist(tmp_path, ENVIRONMENT, page)
        assert (done.returncode == 0) == is_true, done.stdout


@pytest.mark.programs
def test_zsh_reads_a_comment_as_at_its_prompt(tmp_path):
    require_program("zsh")
    page = tmp_path / "page.md"
    page.write_text("```sh\necho a # b\n```\n<!-- `echo` prints a # b -->\n")
    done = run_typist(tmp_path, ENVIRONMENT, page, shell="zsh")
    assert done.returncode == 0, done.stdout


@pytest.mark.programs
def test_examples_for_other_machines():
    """Examples for other machines are not run, but their programs, commands and flags must exist."""
    for page in PAGES:
        for block in blocks((ROOT / page).read_text()):
            if block.kind in ("sh", "console") and (block.title or Path(page).stem in FOR_OTHER_MACHINES):
                for command in block.commands:
                    if not command.text.startswith("export "):
                        check_flags(command.text)
