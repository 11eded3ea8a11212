"""Faults that reach only the subject of a test.

Members and clients run in other threads of the tests' process, and share the standard library with it.
"""

import threading


def patch_in_this_thread(monkeypatch, owner, name, replacement):
    """Replaces a function or a method for the calling thread. All other threads keep the real one."""
    real, subject = getattr(owner, name), threading.get_ident()

    def chosen(*arguments, **named):
        return (replacement if threading.get_ident() == subject else real)(*arguments, **named)

    monkeypatch.setattr(owner, name, chosen)
