# Include in .gitlab-ci.yml of a PRIVATE project that has prod.yaml, and meshproof as the submodule vendor/meshproof.
# Then add a pipeline schedule. See docs/guides/ci.md for the variables.
meshproof:
  image: python:3.15-trixie # not slim, which lacks ssh-keygen
  rules:
    - if: $CI_PIPELINE_SOURCE == "schedule" || $CI_PIPELINE_SOURCE == "web"
  resource_group: meshproof-prod
  timeout: 1h
  variables:
    GIT_SUBMODULE_STRATEGY: normal
    MESHPROOF_ALLURE: "true"
  cache: # the history with its baseline, and earlier runs
    key: meshproof-prod
    paths: [reports/history, "reports/2*"]
    when: always # also after a failed night
  before_script:
    # For Allure. Debian's Node.js is too old.
    - curl -fsSL https://nodejs.org/dist/v26.15.1/node-v26.15.1-linux-x64.tar.xz | tar -xJ -C /usr/local --strip-components=1
    - pip install -c vendor/meshproof/requirements.txt './vendor/meshproof[aws,capture,figures]'
  script:
    - |
      if [ -n "${DATABASE_CERTS:-}" ]; then
        (umask 077 && mkdir -p ~/.meshproof/certs)
        base64 -d "$DATABASE_CERTS" | tar -xzC ~/.meshproof/certs
      fi
      if [ -n "${SIGNING_KEY:-}" ]; then
        chmod 600 "$SIGNING_KEY"
        echo >>"$SIGNING_KEY" # OpenSSH requires a final newline
        export MESHPROOF_SIGNING_KEY="$SIGNING_KEY"
      fi
    # The job fails if one of these questions is not fully tested. The file from `init` allows all four.
    # Add ports if `meshproof doctor` shows that your access allows it, and survival if the job may inject outages.
    - KUBECONFIG="$MESHPROOF_KUBECONFIG" meshproof nightly prod.yaml --retain 14 --require-answers=routes,pods,mtu,dns
  after_script:
    - cp -RH reports/latest meshproof-run
  artifacts:
    when: always
    access: developer
    expire_in: 90 days
    paths: [meshproof-run/]
    reports:
      junit: meshproof-run/junit.xml
