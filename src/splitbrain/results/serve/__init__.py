"""``splitbrain serve``: browse a results directory in a web browser.

``application`` is the Starlette web application, ``server`` listens and serves it, and ``guards``
decides which requests are allowed. Only this package needs the ``splitbrain[serve]`` extra.
"""
