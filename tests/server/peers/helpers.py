"""The two ends of a link between peers, their TLS settings, and a message to send."""

from contextlib import asynccontextmanager
from unittest.mock import Mock

from miniraft.member.identity.ids import DirectoryIdentity
from miniraft.member.identity.introduction import Introduction
from miniraft.raft.entry import Entry
from miniraft.raft.message import AppendEntries
from miniraft.server.tls.context import TlsOptions
from tests.support.peer_ends import CLUSTER_ID, End

HTTPS = "https://127.0.0.1:0"


class Recognition:
    """Records the introductions, and gives the verdicts that the test has set."""

    def __init__(self, member_id):
        self.directory = DirectoryIdentity(member_id * 100, 0, True)
        self.own = Introduction(CLUSTER_ID, member_id, f"m{member_id}", self.directory)
        self.on_callers = self.on_answers = None
        self.callers = []
        self.answers = []
        self.note_starting = Mock()

    def introduce(self, _receiver_id):
        return self.own

    def meet(self, peer, *, is_listed, listed_id):
        if is_listed:
            self.answers.append((listed_id, peer))
            return self.on_answers
        self.callers.append(peer)
        return self.on_callers


@asynccontextmanager
async def two_ends(directory):
    async with End(directory / "1", 1) as one, End(directory / "2", 2) as two:
        for end in (one, two):
            end.local.recognition = Recognition(end.local.member_id)
            end.local.peer_urls = (end.url,)
            end.on_rejected = Mock()
        yield one, two


def append(sender, receiver, index, data=b"x"):
    return AppendEntries(sender, receiver, 1, index - 1, 1, 0, [Entry(1, index, 0, data)])


def mutual_tls(ca, name, **options):
    hosts = options.pop("hosts", ("127.0.0.1", "localhost"))
    issued = ca.issue(name, hosts)
    files = {
        "cert_file": issued.cert_file,
        "key_file": issued.key_file,
        "trusted_ca_file": ca.cert_file,
        "require_client_certificate": True,
        "flag_prefix": "peer-",
        "client_cert_file": issued.cert_file,
        "client_key_file": issued.key_file,
    }
    return TlsOptions(**{**files, **options})
