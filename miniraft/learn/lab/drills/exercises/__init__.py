"""The drills. Each module here has one subclass of `Drill`, and gives it its name.

That subclass has a title, a topic, a place in the list, a `node_count` if it needs several nodes, and five
methods: `prepare`, `task`, `hints`, `solution` and `check`. One with `causes` also has `inject_fault`, and
its `check` tells only the `symptom` until the learner has found the cause. `backup.py` is a short example.

Run `make test-drills` after you change a drill. It types every drill into zsh, with each of its causes: at
least two wrong solutions, and the printed one. It also runs the five Kubernetes drills in their Compose
service. `make test-all` includes it, whereas `make test-core` solves only the drill `restore`.
"""
