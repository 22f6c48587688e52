"""Runs a test: generators choose operations, the interpreter times them, and workers run them.

generator/   immutable values that produce operations
context      the state that a generator can read
interpreter  applies Jepsen's process semantics to decide what happens next, and when
driver       passes each operation to a worker, and records its completion
observers/   record what happens besides operations, and wait for nodes to recover
workers      execute operations through a client or the nemesis
setup        opens and closes everything that a test needs
phases       the driver's own generators
validate     checks the values that plugins return
"""
