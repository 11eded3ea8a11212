"""The commands of the container image that docker-compose.yml runs.

__main__.py      `miniraft-compose`
certificates.py  issues the certificates, and keeps the CAs' keys from the members
size.py          retires n4 and n5, and sees a change of the size through; see `server/start/compose.py`
health.py        `miniraft-health`, the health checks
"""
