"""Keeps the variables of the user's terminal away from the tests, and gives them back to installers."""

import json
import os
import re

# What pip and Docker need to reach their registries. A proxy would also get the tests' requests to loopback.
_FOR_DOWNLOADS = re.compile(
    r"(?i:(https?|all|no|grpc|no_grpc)_proxy)|SSL_CERT_(FILE|DIR)|(REQUESTS|CURL)_CA_BUNDLE"
)
_UNWANTED = re.compile(
    r"""
    # These name the user's own clusters and accounts. The README and the drills set some of them.
    ETCD.* | AWS_.* | COMPOSE_.* | MINIRAFT_CLUSTER | MINIRAFT_DRILL(?!_MATRIX).*
    # These make a member believe that it runs in the image, in a pod or under systemd.
    | MINIRAFT_(COMPOSE_DIR|FLAGS_OVERRIDE|HEALTH_SOCKET|LINK_.*|POD_REVISION|ROOT_PASSWORD_FILE)
    | KUBERNETES_SERVICE_.* | NOTIFY_SOCKET
    # These change what programs print.
    | (FORCE|NO)_COLOR | CLICOLOR.* | PYTHON_COLORS | COLUMNS | LINES
    | PYTHON(DEVMODE|IOENCODING|WARNINGS) | GRPC_.* | SSLKEYLOGFILE
    # Programs that tests start import modules from their working directory.
    | PYTHONSAFEPATH
    """,
    re.VERBOSE,
)
# pytest's workers inherit the cleaned environment, so the removed values have to travel in it.
_SAVED = "MINIRAFT_TEST_DOWNLOAD_VARIABLES"


def clean_environment():
    """Removes these variables from this process, and so from the programs that it starts."""
    removed = {name: os.environ.pop(name) for name in list(os.environ) if _FOR_DOWNLOADS.fullmatch(name)}
    os.environ.setdefault(_SAVED, json.dumps(removed))
    for name in list(filter(_UNWANTED.fullmatch, os.environ)):
        del os.environ[name]


def for_downloads(environment=os.environ):
    """Returns the environment with the user's proxy and CAs, for a program that installs something."""
    if _SAVED not in os.environ:  # outside pytest
        return dict(environment)
    others = {name: value for name, value in environment.items() if not _FOR_DOWNLOADS.fullmatch(name)}
    return others | json.loads(os.environ[_SAVED])
