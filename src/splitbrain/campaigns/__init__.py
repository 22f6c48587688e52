"""Commands that consist of many runs: drills, experiments, hunts, shrinking and replay."""
