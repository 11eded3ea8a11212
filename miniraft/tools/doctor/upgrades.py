"""What etcd's upgrade guides require before the next minor version."""

PREREQUISITES = {
    "3.4": "With authentication enabled, etcd supports no rolling upgrade from 3.4 to 3.5.",
    "3.5": "Before 3.6, every member needs 3.5.32 or later, no v2 keys, and no --enable-v2 or --proxy flag.",
    "3.6": "Before 3.7, every member needs 3.6.11 or later, and no --experimental-* flag.",
}
