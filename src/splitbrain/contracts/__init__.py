"""The data types and protocols that the layers above share.

spec, settings    a test as data, and the arguments that describe one
option            typed options; shared_options has those that several layers read
test              a test whose names have been resolved to objects
system, workload, generator, fault, testbed    what each kind of plugin implements and receives
discovery         finds the bundled plugins
documents         line numbers in TOML files, and descriptions in JSON schemas
"""
