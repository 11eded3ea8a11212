"""From flags and a data directory to a member that is ready for clients. `../server.py` takes the steps.

ports.py           opens the ports, with `client_listeners.py` and `self_signed.py`
placement.py       how the member comes to belong to a cluster: `by_flags.py`, or `self_heal.py`
statefulset.py     reads the number of pods from Kubernetes, for `self_heal.py`
compose.py         self-healing for three or five containers; `compose_volume.py` opens older volumes
bootstrap.py       opens or creates the log and the keyspace
presence.py        finds out which other members run, before a new cluster is formed or forced
replacement.py     replaces a damaged keyspace by another member's
readiness.py       waits until the member may serve clients
root_password.py   turns authentication on before it does
comparisons.py     compares its data with that of the others before it does, and from then on
early_warnings.py  warns of what will stop the member later
"""
