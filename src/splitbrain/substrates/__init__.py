"""Substrates, the environments in which nodes run: sim, local, netns, docker and ssh.

Import each substrate from its own module, such as ``splitbrain.substrates.local``. This package
imports nothing, so that node and proxy processes load only the code they need.
"""
