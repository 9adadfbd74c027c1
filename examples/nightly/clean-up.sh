# Release here what the evaluation has created outside its task, such as a test endpoint.
echo "cleaning up after $INTERTIE_SCHEDULED_TIME: $INTERTIE_UPSTREAM_STATE, exit code $INTERTIE_UPSTREAM_EXIT_CODE"
