"""Many runs with one purpose: drills, experiments, hunts, shrinking and replay."""
