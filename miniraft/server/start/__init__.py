"""From flags and a data directory to a member that is ready for clients. `../server.py` takes the steps.

ports.py        opens the ports
placement.py    how the member comes to belong to a cluster: `by_flags.py`, or `self_heal.py`
statefulset.py  reads the number of pods from Kubernetes, for `self_heal.py`
bootstrap.py    opens or creates the log and the keyspace
assembly.py     turns flags into the settings of each part
readiness.py    waits until the member may serve clients
remedies.py     what to do about an error of the file system
"""
