"""Format the verdict of a run or a history file, for the terminal, reports, JUnit and pytest.

    INVALID: lost write on key 5
      3.070 s    process 6 wrote 103, and the write was acknowledged
      4.136 s    process 0 read 85; no read ever returned 103
      fault      n2 was partitioned from the other nodes when it was the leader
      found      6 anomalies on 6 keys: 4 lost writes and 2 stale reads
      tested     1,655 operations on minitikv 0.3.0, with 2 partitions (22.6 s, seed 1)

The headline and the evidence describe the most harmful kind of anomaly.  ``verdict_layout`` has the
labels and the two forms.  A fault is labeled ``cause`` only if the same run without that fault had no
anomaly.

The text is a pure function of the result, the history and the events, and never changes the verdict.
"""

from splitbrain.results.suspects import AFTERMATH_NS as AFTERMATH_NS
from splitbrain.results.verdict_text.advice import advice_for as advice_for
from splitbrain.results.verdict_text.brevity import verdict_lines as verdict_lines
from splitbrain.results.verdict_text.composition import anomaly_text as anomaly_text
from splitbrain.results.verdict_text.composition import headline as headline
from splitbrain.results.verdict_text.composition import verdict_sentence as verdict_sentence
from splitbrain.results.verdict_text.composition import verdict_text as verdict_text
from splitbrain.results.verdict_text.composition import with_explanation as with_explanation
from splitbrain.results.verdict_text.lines import EXPLANATION_MAX as EXPLANATION_MAX
from splitbrain.results.verdict_text.lines import LINE_MAX as LINE_MAX
from splitbrain.results.verdict_text.lines import VerdictText as VerdictText
from splitbrain.results.verdict_text.unknown import REASONS as REASONS
from splitbrain.results.verdict_text.unknown import meaning_of as meaning_of
from splitbrain.results.verdict_text.witnesses import with_witness_text as with_witness_text
from splitbrain.results.verdict_text.witnesses import witness_lines as witness_lines
