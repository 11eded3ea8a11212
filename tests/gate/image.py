"""Builds the image, so that the tests under Compose and of the chart find its layers in Docker's cache."""

import subprocess
import sys

from tests.gate import needs

if __name__ == "__main__":
    if needs.unmet([needs.docker]):
        sys.exit(0)  # the suite has said what is missing
    sys.exit(subprocess.run(["docker", "build", "--tag", "miniraft:tests", "."]).returncode)
