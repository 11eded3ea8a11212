"""The scenarios of the web UI, and what each must show."""

AGREE = r"all logs end with entry \d+ of term \d+"
NO_OK = "(?:no OK|failed): "  # `wait_until_true` checks that a put that has "failed" is not applied
# In the order that needs the fewest changes of size, with what the web UI has to observe on the way.
SCENARIOS = {
    "Grow from one to three": [
        "2 members, quorum 2, can lose 0",
        "3 members, quorum 2, can lose 1",
        "is blue",
    ],
    "Kill the leader": [r"n\d leads in term", "all follow"],
    "Lose the quorum": ["no leader", NO_OK, "is blue", "all follow"],
    "A paused leader": [NO_OK, r"n\d follows n\d"],
    "A write that reached a minority": ["is not committed", "is blue", "dropped entr"],
    "A stale serializable read": ["is old", "failed: ", "is new"],
    "Restart everything": ["none alive", "is yes"],
    "The first election": ["nobody leads", r"n\d leads in term", "skips the first wait"],
    "A leader is cut off": ["is not committed", r"of term \d+ on one side, of term \d+ on the other", AGREE],
    "Split five members 3 + 2": ["leads in term", "acknowledged", NO_OK, AGREE, "is green"],
    "Split four members 2 + 2": ["no leader on either side", NO_OK, NO_OK, AGREE],
}
