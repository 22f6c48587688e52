"""Records the application's calls, and separates the test's from those of startup and idling."""
