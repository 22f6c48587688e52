"""The data types and protocols that the higher layers share.

spec, settings    a test as plain data, and the arguments that describe one
option            typed options
shared_options    the options that several layers read
test              a test whose names have been resolved to objects
system, workload, generator, fault, testbed    the interfaces that plugins implement and use
substrate_traits, substrate_capabilities       how substrates differ
discovery         finds the bundled plugins
documents         line numbers in TOML files, and descriptions in JSON schemas
"""
