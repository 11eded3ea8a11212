"""Gives the user root the password in ROOT_PASSWORD, and turns authentication on. Changes nothing needlessly.

Members do so too, but only once the kubelet has brought them a changed Secret.
"""

import os
import sys
from contextlib import suppress

from miniraft.client import AlreadyExistsError, Client, EtcdError, UnauthenticatedError

TIMEOUT_SECONDS = 240  # lets the members start

# A Secret that was made from a file often ends with a newline, which nobody could type.
password = os.environ["ROOT_PASSWORD"].rstrip("\r\n")
if not password:
    sys.exit("The password in auth.rootPasswordSecret is empty: put one there.")


def is_in_force() -> bool:
    """Whether authentication is on and root already has this password.

    Setting the same password again would end root's sessions, and make all signed tokens invalid.
    """
    try:
        with Client.from_env(user="root", password=password, timeout=TIMEOUT_SECONDS) as client:
            return client.auth.enabled()
    except UnauthenticatedError:
        return False


try:
    if not is_in_force():
        with Client.from_env(timeout=TIMEOUT_SECONDS) as client:  # the certificate identifies root
            auth = client.idempotent().auth
            try:
                auth.add_user("root", password)
            except AlreadyExistsError:
                # Not sent again: a late attempt could undo the next change of the password.
                client.auth.change_password("root", password)
            with suppress(AlreadyExistsError):
                auth.add_role("root")
            auth.grant_role("root", "root")
            auth.enable()
except EtcdError as error:
    sys.exit(f"Could not set root's password: {error}")
print("Authentication is on, and root has the Secret's password.")
