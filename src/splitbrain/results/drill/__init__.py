"""The outputs of a drill: the index page, junit.xml and the Markdown summary."""
