"""Format a verdict as a headline, evidence and totals, for the terminal, reports, JUnit and pytest.

    INVALID: lost write on key 5
      3.070 s  process 6 wrote 103, and the write was acknowledged
      4.136 s  process 0 read 85; no read ever returned 103
      fault    n2 was partitioned from the other nodes when it was the leader
      kinds    lost write: 4; the writes were acknowledged
               stale read: 2; the writes were acknowledged
    6 anomalies on 6 keys in 1,655 operations (22.6 s run, seed 1)

The headline and the evidence describe the most harmful kind of anomaly, and ``kinds`` lists them all.
A fault is labeled ``cause`` only if the same run without that fault had no anomaly.  The label
``fault`` only states that a fault was active or had just ended.  If a node failed to restart, ``fault``
is the one that had stopped it, and the others are ``nearby``.  A run with fault sequences also shows
the steps of a play.

The text is a pure function of the result, the history and the events, and never changes the verdict.
"""

from splitbrain.results.suspects import AFTERMATH_NS as AFTERMATH_NS
from splitbrain.results.verdict_text.advice import advice_for as advice_for
from splitbrain.results.verdict_text.composition import anomaly_text as anomaly_text
from splitbrain.results.verdict_text.composition import headline as headline
from splitbrain.results.verdict_text.composition import verdict_sentence as verdict_sentence
from splitbrain.results.verdict_text.composition import verdict_text as verdict_text
from splitbrain.results.verdict_text.faults import circumstances as circumstances
from splitbrain.results.verdict_text.lines import EXPLANATION_MAX as EXPLANATION_MAX
from splitbrain.results.verdict_text.lines import LINE_MAX as LINE_MAX
from splitbrain.results.verdict_text.lines import VerdictText as VerdictText
from splitbrain.results.verdict_text.unknown import REASONS as REASONS
from splitbrain.results.verdict_text.unknown import meaning_of as meaning_of
from splitbrain.results.verdict_text.witnesses import with_witness_text as with_witness_text
from splitbrain.results.verdict_text.witnesses import witness_lines as witness_lines
