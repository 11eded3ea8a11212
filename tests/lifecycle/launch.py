"""What the fork server runs: `-m MODULE ARGUMENTS`, or the path of a program and its arguments.

Forking saves the start of Python, and every process ends with the tester, however that ends.
"""

import os
import runpy
import sys

if __name__ == "__main__":
    if sys.argv[1] != "-m":
        os.execv(sys.argv[1], sys.argv[1:])
    del sys.argv[:2]
    runpy.run_module(sys.argv[0], run_name="__main__")
