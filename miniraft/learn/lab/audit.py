"""Reads an API server's audit log, to count the kubectl requests that the load balancer sent to it."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from miniraft.learn.lab.pki import ADMIN
from miniraft.local.logs import Tail

if TYPE_CHECKING:
    from pathlib import Path

MAX_TEXT = 120
POLICY = f"""\
# Records what the administrator does with objects.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived, ResponseStarted]
rules:
  - level: None
    nonResourceURLs: ["*"]
  - level: Metadata
    users: [{ADMIN}]
"""


class AuditLog:
    """Follows one audit log: the number of requests so far, and the last one, such as `list pods`."""

    def __init__(self, file: Path, policy: Path) -> None:
        self.flags = [
            f"--audit-policy-file={policy}",
            f"--audit-log-path={file}",
            "--audit-log-maxsize=10",
            "--audit-log-maxbackup=1",
        ]
        self.requests = 0
        self.last = ""
        self._tail = Tail(file)

    def read(self) -> None:
        """Reads the new lines of the audit log, and updates `requests` and `last`."""
        for line in self._tail.read():
            try:
                entry = json.loads(line)
                words = (entry["verb"], entry["objectRef"]["resource"], entry["objectRef"].get("name", ""))
            except (ValueError, KeyError, TypeError):
                continue  # cut off by a kill
            self.requests += 1
            self.last = " ".join(words).strip()[:MAX_TEXT]
