"""The local minitikv cluster of ``splitbrain up``."""
