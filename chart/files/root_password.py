"""Gives the user root the password in ROOT_PASSWORD, and turns authentication on. Safe to repeat."""

import os
import sys
from contextlib import suppress

from miniraft.client import AlreadyExistsError, Client, EtcdError

# A Secret that was made from a file often ends with a newline, which nobody could type.
password = os.environ["ROOT_PASSWORD"].rstrip("\r\n")
if not password:
    sys.exit("The key `password` of auth.rootPasswordSecret is empty: put a password there.")

try:
    # The certificate identifies root. The timeout lets the members start.
    with Client.from_env(timeout=240) as client:
        auth = client.idempotent().auth
        try:
            auth.add_user("root", password)
        except AlreadyExistsError:
            auth.change_password("root", password)
        with suppress(AlreadyExistsError):
            auth.add_role("root")
        auth.grant_role("root", "root")
        auth.enable()
except EtcdError as error:
    sys.exit(f"Could not set root's password: {error}")
print("Authentication is on, and root has the Secret's password.")
