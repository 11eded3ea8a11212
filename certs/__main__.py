"""`python -m certs`, an earlier name of `miniraft certs`.

This folder has no `__init__.py`, so that it does not hide a user's own package of the same name.
"""

import sys

from miniraft.certs.__main__ import main

if __name__ == "__main__":
    sys.exit(main())
