"""Reads what the web UI states about writes and quorum, and compares it with what the cluster does."""

import itertools
import re
from collections import Counter
from typing import NamedTuple

from miniraft.client import Client, EtcdError, prefix
from tests.support.local_cluster import hello_of
from tests.support.waiting import until

_READ = """() => {
    const text = (selector) =>
        [...document.querySelectorAll(selector)].map((one) => one.textContent).join(" ").replace(/\\s/g, " ");
    const isRed = Boolean(document.querySelector(".headline .bad"));
    return [text("#leads, #quorum-words"), isRed, text("#way code, #way li"), text("#written")];
}"""


class Statements(NamedTuple):
    headline: str
    is_red: bool
    way: str  # the line under the diagram
    written: str

    @property
    def counts(self):
        """The writer's, by outcome."""
        return {outcome: int(count) for outcome, count in re.findall(r"(\w+) (\d+)", self.written)}


def statements_of(page):
    return Statements(*page.evaluate(_READ))


def contradictions(said, *, takes_puts, has_put_failed):
    """`has_put_failed`: the last put that was made through the web UI."""
    found = []
    says_failure = "no puts" in said.headline or "reaches no member" in said.headline
    if takes_puts in (says_failure, said.is_red):
        found.append(f"the cluster takes {'' if takes_puts else 'no '}puts")
    if (count := re.search(r"(\d+) of (\d+) .*committed", said.way)) and 2 * int(count[1]) <= int(count[2]):
        found.append("a minority commits nothing")
    if has_put_failed and "committed" in said.way and "refused" not in said.way:
        found.append("the last put has failed")
    return found


def _versions(urls, timeout_seconds, **tls):
    """Returns how often each key was put, or None if no member can serve a linearizable read.

    That needs a quorum as a put does, but adds no entry to the logs that a scenario compares.
    """
    for url in urls:
        try:
            with Client(url, timeout=timeout_seconds, **tls) as client:
                return Counter({pair.key.decode(): pair.version for pair in client.get_range(prefix(""))})
        except EtcdError:
            continue
    return None


def wait_until_true(page, urls, **tls):
    """Waits until the web UI agrees with the members at `urls`, to which nobody else has written."""
    found = []
    timeouts_seconds = itertools.count(0.3, 0.3)  # on a busy machine, a read may only be slow

    def agrees():
        versions, said = _versions(urls, next(timeouts_seconds), **tls), statements_of(page)
        records = hello_of(page.url)["records"]
        puts = [record for record in records if record.get("operation") == "put"]
        puts.sort(key=lambda put: put["time"] - put["tookMs"])
        least = Counter(put["key"] for put in puts if put["ok"])
        most = least + Counter(put["key"] for put in puts if put["unknown"])
        # One of unknown outcome may have been applied after all.
        has_put_failed = bool(puts) and not puts[-1]["ok"] and versions in (None, least)
        found[:] = contradictions(said, takes_puts=versions is not None, has_put_failed=has_put_failed)
        if versions is not None and not least <= versions <= most:
            found.append(f"applied {versions}, not between {least} and {most}")
        return not found

    until(agrees, lambda: f"the web UI to be true: {found}, but it says {statements_of(page)}")
