"""Released names from the bundled systems that have no current equivalent."""

CLIENT_PROGRAM_OPTION = "client-program"
