# The defaults of the chart, with a secret that it creates.
{}
