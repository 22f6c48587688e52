"""How faults choose among the services of a stack, and the faults between two services."""
