"""What a drill quotes from a container's log."""

from types import SimpleNamespace

from miniraft.learn.lab.drills.control import NOTE
from miniraft.learn.lab.drills.logs import last_words

FAILED_RUN = [f"{NOTE}starting the container", "why it failed", f"{NOTE}the container exited with code 1"]


def site_with(tmp_path, *lines):
    (tmp_path / "log").write_text("".join(f"{line}\n" for line in lines))
    return SimpleNamespace(log_file=lambda _: tmp_path / "log", scratch=lambda _: tmp_path / "scratch")


def test_the_cause_of_a_failure_is_found_after_the_next_start(tmp_path):
    restarted = [*FAILED_RUN, f"{NOTE}starting the container"]
    for lines in (FAILED_RUN, restarted, restarted + ["starting up"] * 30):
        assert last_words(site_with(tmp_path, *lines), "cp1", of_failure=True) == "why it failed"


def test_an_earlier_run_is_not_quoted(tmp_path):
    site = site_with(tmp_path, *FAILED_RUN, f"{NOTE}starting the container")
    assert last_words(site, "cp1") == ""
    site = site_with(tmp_path, *FAILED_RUN, f"{NOTE}the container cannot start: no such file")
    assert last_words(site, "cp1", of_failure=True) == ""
