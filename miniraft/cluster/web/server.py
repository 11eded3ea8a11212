"""Moved to `miniraft/view/server.py`."""

from miniraft.cluster.page import served_page
from miniraft.view.member_client import MAX_WAITING_REQUESTS
from miniraft.view.server import (
    MAX_BODY_BYTES,
    MAX_PAGES,
    MAX_REMEMBERED_POSTS,
    SEND_SECONDS,
    SHUTDOWN_SECONDS,
    PageServer,
)

__all__ = [
    "MAX_BODY_BYTES",
    "MAX_PAGES",
    "MAX_REMEMBERED_POSTS",
    "MAX_WAITING_REQUESTS",
    "SEND_SECONDS",
    "SHUTDOWN_SECONDS",
    "PageServer",
    "served_page",
]
