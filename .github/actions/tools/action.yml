name: Tools
description: Installs the Go, Java, Maven, Node.js, GCC and micromamba that the tests need, on Linux.

runs:
  using: composite
  steps:
    - uses: actions/setup-go@v7
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-java@v6
      with:
        distribution: temurin
        java-version: 25
    - uses: actions/setup-node@v7
      with:
        node-version: 26
    - id: gcc
      uses: mamba-org/setup-micromamba@v3
      with:
        environment-name: gcc
        create-args: gcc=16 gxx=16
        init-shell: none
    - shell: bash
      env:
        GCC: ${{ steps.gcc.outputs.environment-path }}
        MAVEN: 3.10.3
      run: |
        curl -fsSL "https://archive.apache.org/dist/maven/maven-3/$MAVEN/binaries/apache-maven-$MAVEN-bin.tar.gz" | tar -xz -C "$RUNNER_TEMP"
        printf '%s\n' "$RUNNER_TEMP/apache-maven-$MAVEN/bin" "$GCC/bin" >>"$GITHUB_PATH"
