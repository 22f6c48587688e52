"""``splitbrain serve``: a store in the browser.

``application`` is the web application (Starlette), ``server`` listens and serves it, ``guards`` decides
which requests are allowed.  Only this package needs the extra ``splitbrain[serve]``.
"""
