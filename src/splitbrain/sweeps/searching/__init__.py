"""Works through the recordings and the plan, with retries and confirmations."""
