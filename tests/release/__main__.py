"""The steps of a release, as .github/workflows/release.yml runs them for a tag.

  packages, image, chart   build it, try it as a user would, and only then put it into dist/
  publish                  pushes the images and the chart; with --index also the packages
  rehearse                 all of that for this machine's architecture, to servers on loopback

They need Docker, Helm, kubectl and the cluster of the chart's tests, and `pip install build twine`.
A rehearsal also needs `pip install pypiserver` and `apt-get install docker-registry`.

The tag must name the version of pyproject.toml, miniraft/common/version.py and chart/Chart.yaml.
"""

import argparse
import sys

from tests.release import steps


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.release", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("step", choices=("packages", "image", "chart", "publish", "rehearse"))
    parser.add_argument("--tag", help="such as v0.7.0; it must name the version of the files")
    parser.add_argument("--repository", type=str.lower, default="", help="of the image: REGISTRY/OWNER/NAME")
    parser.add_argument("--index", help="the URL to which twine uploads (default: none)")
    options = parser.parse_args(words)
    if options.step in ("image", "chart", "publish") and options.repository.count("/") < 2:
        parser.error(f"{options.step} needs --repository REGISTRY/OWNER/NAME")
    try:
        release = steps.Release(steps.version_of(options.tag), options.repository, steps.ROOT / "dist")
        if options.step == "rehearse":
            from tests.release.rehearsal import rehearse  # it alone needs miniraft's dependencies

            rehearse(release.version)
        elif options.step == "publish":
            steps.publish(release, ["amd64", "arm64"], options.index)
        else:
            release.directory.mkdir(exist_ok=True)
            getattr(steps, options.step)(release)
    except steps.ReleaseError as error:
        print(f"Error: {error}", file=sys.stderr)
        return 1
    print(f"{options.step}: done, for {release.version}")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
