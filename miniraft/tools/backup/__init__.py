"""`miniraft backup`: `retention` decides which backups are kept, and `targets` stores them.

A backup has four steps:

1. `backup` picks an endpoint that answers a linearizable read, preferably a follower. It refuses without
   quorum or under a CORRUPT alarm, when `snapshot save --consistency=s` still works. It also refuses
   endpoints of different clusters, or a split brain.
2. It saves the snapshot under a hidden name, reads it back, and verifies its checksum and structure. On
   Windows it checks only the checksum, while it receives the file. If a check fails, it tries the next
   member.
3. It syncs and renames the file. For S3, it uploads the file, downloads it again and compares the two.
4. Only then does it delete the old backups that `--keep` does not cover. If one cannot be deleted, it deletes
   the others and then reports the error.
"""
