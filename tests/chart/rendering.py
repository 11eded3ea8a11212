"""Renders the chart with Helm, without a cluster."""

import yaml


def render(helm, *flags, **values):
    """Returns the objects by KIND/NAME."""
    done = helm("template", "store", "--namespace=apps", *flags, **values)
    assert done.returncode == 0, done.stderr
    return {
        f"{item['kind']}/{item['metadata']['name']}": item for item in yaml.safe_load_all(done.stdout) if item
    }
