name: Trireme cluster
description: Installs Trireme on a Linux runner, and starts a local cluster.
inputs:
  version:
    description: Tag of the release, such as v0.5.0. The default is the tag of this action.
  repository:
    description: Repository with the release. The default is that of this action.
  name:
    description: Name of the cluster.
    default: local
  options:
    description: Options of `trireme local up`, separated by white space.
  token:
    description: Token for the download.
    default: ${{ github.token }}
outputs:
  context:
    description: The cluster's context, which is the current one of kubectl.
    value: trireme-${{ inputs.name }}
runs:
  using: composite
  steps:
    - shell: bash
      run: '"$GITHUB_ACTION_PATH/start.sh"'
      env:
        TAG: ${{ inputs.version || github.action_ref }}
        GH_REPO: ${{ inputs.repository || github.action_repository || github.repository }}
        GH_TOKEN: ${{ inputs.token }}
        NAME: ${{ inputs.name }}
        OPTIONS: ${{ inputs.options }}
