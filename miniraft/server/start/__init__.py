"""From flags and a data directory to a member that serves. `../server.py` lists the steps and their files.

run.py               takes those steps, and stops the member
placement.py         how the member comes to belong to a cluster: `by_flags.py`, or `self_heal.py`
statefulset_heal.py  self-healing for pods, with `statefulset.py`, `kubernetes.py` and `rollout.py`
compose.py           self-healing for three or five containers; `compose_volume.py` opens older volumes
presence.py          finds out which other members may run, before a new cluster is formed or forced
ports.py             opens the ports, with `client_listeners.py` and `self_signed.py`
flag_warnings.py     warns of flags that contradict the member list
early_warnings.py    warns of what will stop the member later
"""
