"""Every answer of every OpenStack API, held against the API reference at each microversion where one changes.

Each API has a module here with a `REFERENCE = Reference(...)`: a table of answers that is written from the reference, and a
tour that calls every route. `usage.py` is a short example. `shapes.py` describes bodies, `tour.py` checks answers,
`time_stamps.py` their stamps, and `test_answers.py` makes the tests from the modules.
A new resource may have its own module, with only its routes.
"""
